// The list of groups, with their lag.

import { call } from "../api.js";
import { UNKNOWN, count } from "../format.js";
import { badge, header, link, pagedTable } from "../widgets.js";

/**
 * @typedef {object} Group
 * @property {string} name
 * @property {string} state
 * @property {string} type
 * @property {number} coordinator
 * @property {number | null} members
 * @property {number | null} topics
 * @property {string | null} lag
 */

/** @param {string} state */
export function groupState(state) {
  const isIdle = ["", "Empty", "Dead"].includes(state);
  return badge(state === "Stable" ? "good" : isIdle ? "plain" : "warn", state || "Unknown");
}

/** @param {import("../view.js").View} view */
export function groupsPage(view) {
  /** @type {import("../widgets.js").Column<Group>[]} */
  const columns = [
    ["Group", (group) => link("group", group.name), "wrap"],
    ["State", (group) => groupState(group.state)],
    ["Type", (group) => group.type || UNKNOWN],
    ["Coordinator", (group) => group.coordinator, "number"],
    ["Members", (group) => count(group.members), "number"],
    ["Topics", (group) => count(group.topics), "number"],
    ["Lag", (group) => count(group.lag), "number"],
  ];
  const list = pagedTable(view, { noun: "groups", load: (query, signal) => call("groups.list", query, signal), columns });
  return [header("Groups"), list.element];
}
