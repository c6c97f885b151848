// The lifetime of a page, its links and its polling.

import { messageOf } from "./api.js";
import { fill, h, icon } from "./dom.js";

/**
 * @typedef {object} View
 * @property {URLSearchParams} params
 * @property {AbortSignal} signal Aborted when the user leaves the page.
 * @property {boolean} readOnly
 */

/** A page polls at this interval, unless its requests are slow. */
const POLL_INTERVAL_MS = 2000;

/** The pause is at least this multiple of a request's duration, to spare a large or busy cluster. */
const PAUSE_FACTOR = 4;

/** Bounds the pause, because requests are also slow while a broker is down. */
const PAUSE_MAX_MS = 10_000;

/**
 * Names are query parameters, because a group id may contain any character.
 * @param {string} page
 * @param {Record<string, string>} [params]
 */
export function href(page, params) {
  return `#/${page}${params ? `?${new URLSearchParams(params)}` : ""}`;
}

/**
 * @param {"good" | "warn" | "bad" | "info"} tone
 * @param {...import("./dom.js").Child} content
 */
export function notice(tone, ...content) {
  const symbol = icon(tone === "good" ? "check" : tone === "info" ? "info" : "alert");
  const role = tone === "bad" ? "alert" : undefined;
  return h("div", { class: `notice ${tone}`, role }, symbol, h("div", "", ...content));
}

/**
 * Loads data now, and again periodically while the page is visible. After a failure the last data
 * stays on the page, dimmed, below the error.
 * @template T
 * @param {View} view
 * @param {(signal: AbortSignal) => Promise<T>} load
 * @param {(data: T) => import("./dom.js").Child} render Called only when the data has changed, so
 *   that a poll does not discard the user's selection.
 */
export function live(view, load, render) {
  const status = h("div", "status");
  const content = h("div", "stack", h("div", { class: "loading", "aria-label": "Loading" }));
  let current = new AbortController();
  let rendered = "";
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let timer;

  /** @param {number} pause */
  function schedule(pause) {
    timer = setTimeout(() => (document.hidden ? schedule(POLL_INTERVAL_MS) : refresh()), pause);
  }

  async function refresh() {
    clearTimeout(timer);
    current.abort();
    if (view.signal.aborted) return;
    const { signal } = (current = new AbortController());
    const started = performance.now();
    try {
      const data = await load(signal);
      if (signal.aborted) return;
      const text = JSON.stringify(data);
      if (text !== rendered) fill(content, render(data));
      rendered = text;
      fill(status);
    } catch (error) {
      if (signal.aborted) return;
      if (!rendered) fill(content);
      fill(status, notice("bad", messageOf(error)));
    }
    content.classList.toggle("stale", status.hasChildNodes());
    const pause = Math.min((performance.now() - started) * PAUSE_FACTOR, PAUSE_MAX_MS);
    schedule(Math.max(pause, POLL_INTERVAL_MS));
  }

  view.signal.addEventListener("abort", refresh);
  queueMicrotask(refresh);
  return { element: h("div", "stack", status, content), refresh };
}
