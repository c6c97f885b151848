// The transactional ids, with open transactions first.

import { call } from "../api.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { UNKNOWN, count, duration, timestamp } from "../format.js";
import { badge, button, header, pagedTable, toast } from "../widgets.js";

/**
 * @typedef {object} Transaction
 * @property {string} name
 * @property {string} state
 * @property {number} coordinator
 * @property {string} producerId
 * @property {number | null} producerEpoch
 * @property {number | null} timeoutMs
 * @property {string | null} startTime
 * @property {number} partitionCount
 * @property {string[]} partitions The first few.
 */

/**
 * @param {string} name
 * @param {() => void} onAborted
 */
function abort(name, onAborted) {
  openDialog({
    title: "Abort transaction",
    action: "Abort transaction",
    danger: true,
    body: h("p", "", "This fences the producer of ", h("strong", "", name), " and aborts the transaction that it has open now."),
    async submit() {
      await call("transactions.abort", { name });
      toast(`Fenced the producer of ${name}`);
      onAborted();
    },
  });
}

/** @param {Transaction} transaction */
function stateBadge({ state }) {
  return badge(state === "Ongoing" ? "info" : state.endsWith("Commit") ? "good" : state.endsWith("Abort") ? "warn" : "plain", state);
}

/** @param {import("../view.js").View} view */
export function transactionsPage(view) {
  /** @type {import("../widgets.js").Column<Transaction>[]} */
  const columns = [
    ["Transactional ID", (row) => h("span", "name", row.name), "wrap"],
    ["State", stateBadge],
    ["Started", (row) => timestamp(row.startTime)],
    ["Timeout", (row) => duration(row.timeoutMs), "number"],
    ["Producer ID", (row) => row.producerId, "number"],
    ["Epoch", (row) => row.producerEpoch ?? UNKNOWN, "number"],
    ["Coordinator", (row) => row.coordinator, "number"],
    ["Partitions", (row) => h("span", { title: row.partitions.join("\n") }, count(row.partitionCount)), "number"],
    ["", (row) => !view.readOnly && row.state === "Ongoing" && button("Abort", () => abort(row.name, list.refresh), "small danger"), "row-actions"],
  ];
  const list = pagedTable(view, { noun: "transactions", load: (query, signal) => call("transactions.list", query, signal), columns });
  return [header("Transactions"), list.element];
}
