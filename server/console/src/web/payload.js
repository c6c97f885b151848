// Shows a key, a value or a header as text, as indented JSON or as a hex dump.

import { h } from "./dom.js";
import { bytes } from "./format.js";

/** @typedef {{size: number, truncated: boolean, text?: string, base64?: string}} Payload */

/** A table cell shows one line. */
const SUMMARY_CHARACTERS_MAX = 240;
const SUMMARY_BYTES_MAX = 32;

/** More would freeze the page. The download has every byte. */
const SHOWN_BYTES_MAX = 256 * 1024;

/** Bounds the indentation, whose total size is quadratic in the depth. */
const INDENT_MAX = 32;

const JSON_TOKEN = /"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:"]+/g;

/** @param {Payload} payload */
function bytesOf({ text, base64 = "" }) {
  if (text !== undefined) return new TextEncoder().encode(text);
  return Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));
}

/** @param {Uint8Array} data */
function hex(data) {
  return Array.from(data, (byte) => byte.toString(16).padStart(2, "0")).join(" ");
}

/** @param {Uint8Array} data */
function hexDump(data) {
  const lines = [];
  for (let at = 0; at < data.length; at += 16) {
    const row = data.subarray(at, at + 16);
    const ascii = Array.from(row, (byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : "."));
    lines.push(`${at.toString(16).padStart(8, "0")}  ${hex(row).padEnd(47)}  ${ascii.join("")}`);
  }
  return lines.join("\n");
}

/** @param {string} text */
function isJson(text) {
  try {
    return typeof JSON.parse(text) === "object";
  } catch {
    return false;
  }
}

/**
 * Indents the original tokens. Parsing and printing would round 64-bit numbers and drop repeated keys.
 * @param {string} text Valid JSON.
 */
function indentJson(text) {
  const tokens = text.match(JSON_TOKEN) ?? [];
  let depth = 0;
  const newline = () => `\n${"  ".repeat(Math.min(depth, INDENT_MAX))}`;
  return tokens.map((token, index) => {
    if (token === "{" || token === "[") depth += 1;
    if (token === "}" || token === "]") depth -= 1;
    if (token === "{" || token === "[" || token === ",") return token + newline();
    if (token === "}" || token === "]") return newline() + token;
    if (token === ":") return ": ";
    const kind = tokens[index + 1] === ":" ? "key" : token.startsWith('"') ? "string" : "literal";
    return h("span", `json-${kind}`, token);
  });
}

/** @param {Payload | null} payload */
export function summary(payload) {
  if (!payload) return h("span", "null", "null");
  if (payload.size === 0) return h("span", "null", "empty");
  if (payload.text !== undefined) return h("span", "", payload.text.slice(0, SUMMARY_CHARACTERS_MAX));
  const more = payload.size > SUMMARY_BYTES_MAX && " …";
  return h("span", "", h("span", "tag", "hex"), hex(bytesOf(payload).subarray(0, SUMMARY_BYTES_MAX)), more);
}

/**
 * @param {Payload} payload
 * @param {string} name
 */
function download(payload, name) {
  const url = URL.createObjectURL(new Blob([bytesOf(payload)], { type: "application/octet-stream" }));
  h("a", { href: url, download: name }).click();
  URL.revokeObjectURL(url);
}

/**
 * @param {string} title
 * @param {Payload | null} payload
 * @param {string} fileName
 */
export function details(title, payload, fileName) {
  if (!payload?.size) return h("div", "payload", h("h3", "", title, summary(payload)));
  const { text, size, truncated } = payload;
  const isPartial = truncated || size > SHOWN_BYTES_MAX;
  const [format, content] = text === undefined ? ["Binary", hexDump(bytesOf(payload).subarray(0, SHOWN_BYTES_MAX))]
    : !isPartial && isJson(text) ? ["JSON", indentJson(text)] : ["Text", text.slice(0, SHOWN_BYTES_MAX)];
  const facts = h("span", "muted", `${format} · ${bytes(size)}${isPartial ? " · only the beginning is shown" : ""}`);
  const save = !truncated && h("button", { class: "small quiet", click: () => download(payload, fileName) }, "Download");
  return h("div", "payload", h("h3", "", title, facts, save), h("pre", "", content));
}
