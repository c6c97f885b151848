// Builds elements. Strings become text nodes, so data from the cluster is never parsed as markup.

/** @typedef {Node | string | number | false | null | undefined} Leaf */
/** @typedef {Leaf | Leaf[]} Child */
/** @typedef {Record<string, string | number | boolean | undefined | ((event: Event) => void)>} Attributes */

/** Control and bidirectional characters could hide or reorder the text around them. */
const INVISIBLE = /[^\P{Cc}\n\r\t]|[\p{Bidi_Control}\u2028\u2029]/gu;

/** @param {string} text */
export function visible(text) {
  return text.replace(INVISIBLE, (character) => `\\u{${character.charCodeAt(0).toString(16)}}`);
}

/**
 * Replaces the children of `parent`. `false`, `null` and `undefined` are skipped.
 * @template {Element} E
 * @param {E} parent
 * @param {...Child} children
 */
export function fill(parent, ...children) {
  const fragment = document.createDocumentFragment();
  for (const child of children.flat()) {
    if (child instanceof Node) fragment.append(child);
    else if (child || child === 0) fragment.append(visible(String(child)));
  }
  parent.replaceChildren(fragment);
  return parent;
}

/**
 * @template {Element} E
 * @param {E} element
 * @param {Attributes} attributes A function is a listener for the event that its key names.
 */
function configure(element, attributes) {
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") element.addEventListener(name, value);
    else if (value === true) element.setAttribute(name, "");
    else if (value !== false && value !== undefined) element.setAttribute(name, String(value));
  }
  return element;
}

/**
 * @template {keyof HTMLElementTagNameMap} K
 * @param {K} tag
 * @param {Attributes | string} [attributes] A string is the class.
 * @param {...Child} children
 */
export function h(tag, attributes = {}, ...children) {
  const all = typeof attributes === "string" ? { class: attributes || undefined } : attributes;
  return fill(configure(document.createElement(tag), all), ...children);
}

/**
 * @param {string} tag
 * @param {Attributes} attributes
 * @param {...Child} children
 */
export function svg(tag, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  return fill(configure(element, attributes), ...children);
}

/** Outlines on a grid of 20 by 20. */
const ICONS = {
  overview: "M2 10.5h3.5L8 4l4 12 2.5-5.5H18",
  brokers: "M3 3.5h14v5H3zM3 11.5h14v5H3zM6 6h.01M6 14h.01",
  topics: "M10 3l8 4-8 4-8-4zM2 10.5l8 4 8-4M2 14l8 4 8-4",
  groups: "M4.5 6.5a3 3 0 106 0 3 3 0 10-6 0M2 17c0-6.5 11-6.5 11 0M13.5 4a3 3 0 010 5.2M15.5 12.6c1.5.8 2.5 2.2 2.5 4.4",
  transactions: "M3 6.5h13l-3-3M17 13.5H4l3 3",
  acls: "M10 2.5l6.5 2.3v5c0 4-3 6.5-6.5 7.7-3.5-1.2-6.5-3.7-6.5-7.7v-5zM7.5 10l1.8 1.8 3.3-3.6",
  plus: "M10 4v12M4 10h12",
  search: "M3 9a6 6 0 1012 0A6 6 0 103 9M13.5 13.5l4 4",
  left: "M12 5l-5 5 5 5",
  right: "M8 5l5 5-5 5",
  theme: "M3 10a7 7 0 1014 0 7 7 0 10-14 0M10 3v14M10 7l4.5-2M10 11l6.5-3M10 15l6.5-3",
  exit: "M8 3H4v14h4M8 10h9l-3-3M17 10l-3 3",
  check: "M2.5 10a7.5 7.5 0 1015 0 7.5 7.5 0 10-15 0M6.8 10.2l2.2 2.2 4.2-4.6",
  alert: "M10 3l8 14H2zM10 8.5V12M10 14.5h.01",
  info: "M2.5 10a7.5 7.5 0 1015 0 7.5 7.5 0 10-15 0M10 9.5V14M10 6.5h.01",
};

/** @typedef {keyof typeof ICONS} IconName */

/** @param {IconName} name */
export function icon(name) {
  const attributes = { class: "icon", viewBox: "0 0 20 20", "aria-hidden": "true" };
  return svg("svg", attributes, svg("path", { d: ICONS[name] }));
}
