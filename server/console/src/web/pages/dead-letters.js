// The dead letters of a share group, on the group's page.

import { call } from "../api.js";
import { openDialog } from "../dialog.js";
import { fill, h } from "../dom.js";
import { UNKNOWN, count } from "../format.js";
import { button, card, empty, link, table, toast } from "../widgets.js";

/** @typedef {{letter: string, topic: string, partition: number, offset: string, deliveryCount: number | null, cause: string}} Letter */

/**
 * @param {string} group
 * @param {Letter} row
 */
function confirmResend(group, row) {
  openDialog({
    title: "Send again",
    action: "Send again",
    body: h("p", "", `This produces the record at offset ${row.offset} again, to partition ${row.partition} of `,
      h("strong", "", row.topic), ". Every group of that topic gets it."),
    async submit() {
      const sent = await call("deadLetters.resend", { group, letter: row.letter });
      toast(`Sent to partition ${sent.partition} at offset ${sent.offset}`);
    },
  });
}

/**
 * A card that reads the dead-letter topic on request, because that can take a while.
 * @param {string} group
 * @param {boolean} readOnly
 */
export function deadLetters(group, readOnly) {
  const content = h("div", "bounded");
  /** @type {import("../widgets.js").Column<Letter>[]} */
  const columns = [
    ["Dead letter", (row) => h("code", "", row.letter)],
    ["Topic", (row) => link("topic", row.topic), "wrap"],
    ["Partition", (row) => row.partition],
    ["Offset", (row) => count(row.offset), "number"],
    ["Deliveries", (row) => row.deliveryCount ?? UNKNOWN, "number"],
    ["Cause", (row) => row.cause, "wrap"],
  ];
  if (!readOnly) columns.push(["", (row) => button("Send again", () => confirmResend(group, row))]);

  async function load() {
    try {
      const { topic, rows, isCut } = await call("deadLetters.list", { name: group });
      if (topic === null) return fill(content, empty("The group has no dead-letter topic."));
      fill(content, table(columns, rows, isCut ? "None of the newest records is a dead letter of this group." : "The group has no dead letters."),
        empty(isCut ? "From the newest records of " : "From ", link("topic", topic),
          isCut ? ". `ottla group dead-letters --last` searches earlier ones." : "."));
    } catch (error) {
      fill(content, empty(error instanceof Error ? error.message : String(error)));
    }
  }

  return card("Dead letters", empty(button("Show dead letters", load)), content);
}
