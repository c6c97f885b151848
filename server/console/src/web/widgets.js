// The parts that pages are made of.

import { fill, h, icon } from "./dom.js";
import { count } from "./format.js";
import { href, live } from "./view.js";

/** @typedef {import("./dom.js").Child} Child */
/** @typedef {"good" | "warn" | "bad" | "info" | "plain"} Tone */

/**
 * @template T
 * @typedef {[title: string, cell: (row: T) => Child, className?: string]} Column
 */

/**
 * @template T
 * @typedef {{rows: T[], page: number, pageRows: number, total: number}} Page
 */

/** Waits for a pause in typing before a filter is sent. */
const FILTER_DELAY_MS = 150;

const TOAST_MS = 4000;

/**
 * @param {string} title
 * @param {{parent?: [page: string, title: string], actions?: Child}} [options]
 */
export function header(title, { parent, actions } = {}) {
  document.title = `${title} · Ottla Console`;
  const crumb = parent && [h("a", { href: href(parent[0]) }, parent[1]), icon("right")];
  return h("header", "page-header", h("div", "title", crumb, h("h1", "", title)), h("div", "actions", actions));
}

/**
 * @param {string} title
 * @param {...Child} content
 */
export function card(title, ...content) {
  return h("section", "card", title && h("h2", "", title), ...content);
}

/** @param {[label: string, value: Child, tone?: Tone | false][]} figures */
export function stats(figures) {
  const items = figures.map(([label, value, tone]) =>
    h("div", { "data-stat": label }, h("dt", "", label), h("dd", tone || "", value)));
  return h("dl", "stats card", items);
}

/**
 * @param {Tone} tone
 * @param {string} text
 */
export function badge(tone, text) {
  return h("span", `badge ${tone}`, text);
}

/**
 * @param {Child} label
 * @param {(event: Event) => void} click
 * @param {string} [className]
 */
export function button(label, click, className = "") {
  return h("button", { type: "button", class: className, click }, label);
}

/**
 * @param {string} page
 * @param {string} name
 * @param {string} [label]
 */
export function link(page, name, label = name) {
  return h("a", { href: href(page, { name }), class: "name" }, label || "(empty name)");
}

/** @param {Child} text */
export function muted(text) {
  return h("span", "muted", text);
}

/** @param {...Child} content */
export function empty(...content) {
  return h("p", "empty", ...content);
}

/**
 * @template T
 * @param {Column<T>[]} columns
 * @param {T[]} rows
 * @param {string} [emptyText]
 */
export function table(columns, rows, emptyText = "Nothing to show.") {
  if (rows.length === 0) return empty(emptyText);
  const head = h("tr", "", columns.map(([title, , className]) => h("th", className, title)));
  const body = rows.map((row) =>
    h("tr", "", columns.map(([, cell, className]) => h("td", className, cell(row)))));
  return h("div", "scroll", h("table", "", h("thead", "", head), h("tbody", "", body)));
}

/**
 * The replicas of a partition, with the leader and those outside the ISR marked.
 * @param {{leader: number | null, replicas: number[], isr: number[]}} partition
 */
export function replicas({ leader, replicas, isr }) {
  return replicas.map((id) => {
    const [className, title] = id === leader ? ["leader", "Leader"]
      : isr.includes(id) ? ["", "In the ISR"] : ["lagging", "Not in the ISR"];
    return h("span", { class: `replica ${className}`, title }, id);
  });
}

/**
 * @param {string} label
 * @param {(text: string) => void} onChange
 */
export function filterBox(label, onChange) {
  const input = h("input", { type: "search", placeholder: label, "aria-label": label });
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let timer;
  input.addEventListener("input", () => {
    clearTimeout(timer);
    timer = setTimeout(() => onChange(input.value), FILTER_DELAY_MS);
  });
  return h("div", "search", icon("search"), input);
}

/**
 * @param {Page<unknown>} page
 * @param {(index: number) => void} select
 */
export function pager({ page, pageRows, total, rows }, select) {
  if (total <= pageRows) return null;
  const first = page * pageRows;
  /** @type {(label: string, name: "left" | "right", index: number) => HTMLElement} */
  const step = (label, name, index) => {
    const disabled = index < 0 || index * pageRows >= total;
    return h("button", { "aria-label": label, class: "small", disabled, click: () => select(index) }, icon(name));
  };
  const range = `${count(first + 1)}–${count(first + rows.length)} of ${count(total)}`;
  return h("div", "pager", muted(range), step("Previous page", "left", page - 1), step("Next page", "right", page + 1));
}

/**
 * A polled table that the server filters and pages.
 * @template T
 * @param {import("./view.js").View} view
 * @param {object} options
 * @param {string} options.noun The plural name of the rows.
 * @param {(query: {filter: string, page: number}, signal: AbortSignal) => Promise<Page<T>>} options.load
 * @param {Column<T>[]} options.columns
 * @param {Child} [options.controls]
 */
export function pagedTable(view, { noun, load, columns, controls }) {
  const query = { filter: "", page: 0 };
  const total = h("span", "muted total");
  /** @param {Partial<typeof query>} change */
  const update = (change) => {
    Object.assign(query, change);
    list.refresh();
  };
  const list = live(view, async (signal) => ({ ...(await load(query, signal)), filter: query.filter }), (page) => {
    fill(total, `${count(page.total)} total`);
    const emptyText = page.filter ? `No ${noun} match the filter.` : `There are no ${noun}.`;
    return h("div", "", table(columns, page.rows, emptyText), pager(page, (index) => update({ page: index })));
  });
  const filter = filterBox(`Filter ${noun}`, (text) => update({ filter: text, page: 0 }));
  return { element: card("", h("div", "toolbar", filter, controls, total), list.element), refresh: list.refresh };
}

/**
 * @param {string} label
 * @param {Child} control
 * @param {string} [hint]
 */
export function field(label, control, hint) {
  return h("label", "field", h("span", "", label), control, hint && h("small", "", hint));
}

/** @param {(string | [value: string, label: string])[]} options */
export function select(options) {
  const pairs = options.map((option) => (typeof option === "string" ? [option, option] : option));
  return h("select", "", pairs.map(([value, label]) => h("option", { value }, label)));
}

/**
 * An input for an optional partition number or count.
 * @param {string} placeholder
 * @param {number} min
 * @param {number} [max]
 */
export function numberInput(placeholder, min, max = 2 ** 31 - 1) {
  const input = h("input", { type: "number", placeholder, min, max });
  return { input, read: () => (input.value === "" ? null : input.valueAsNumber) };
}

/**
 * A choice of positions in a log, with an input for the two that need a value.
 * @param {string} label
 * @param {[value: string, label: string][]} options May include `offset` and `timestamp`.
 */
export function positionInput(label, options) {
  const kind = select(options);
  const offset = h("input", { inputmode: "numeric", pattern: "[0-9]{1,19}", required: true });
  const time = h("input", { type: "datetime-local", step: 1, required: true });
  const fields = [field(label, kind), field("Offset", offset), field("Local time", time)];
  const update = () => {
    fields[1].hidden = offset.disabled = kind.value !== "offset";
    fields[2].hidden = time.disabled = kind.value !== "timestamp";
  };
  kind.addEventListener("change", update);
  update();
  const read = () => {
    if (kind.value === "offset") return { offset: offset.value };
    return kind.value === "timestamp" ? { timestamp: String(new Date(time.value).getTime()) } : kind.value;
  };
  return { fields, kind, read };
}

/** @param {string} text */
export function toast(text) {
  const element = h("div", "toast", icon("check"), h("span", "", text));
  document.getElementById("toasts")?.append(element);
  setTimeout(() => element.remove(), TOAST_MS);
}
