// The form that produces one record.

import { call } from "../api.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { field, numberInput, select, toast } from "../widgets.js";
import { parsePairs } from "./topics.js";

/**
 * @param {string} label
 * @param {HTMLInputElement | HTMLTextAreaElement} input
 * @param {string} nullLabel
 */
function dataInput(label, input, nullLabel) {
  const encoding = select([["text", "Text"], ["base64", "Base64"], ["null", nullLabel]]);
  encoding.addEventListener("change", () => (input.disabled = encoding.value === "null"));
  return {
    element: h("div", "fields data", field(label, input), field("Encoding", encoding)),
    read: () => (encoding.value === "null" ? null : { [encoding.value]: input.value }),
  };
}

/**
 * @param {string} topic
 * @param {() => void} onProduced
 */
export function produceRecord(topic, onProduced) {
  const keyInput = h("input", { placeholder: "No key", spellcheck: "false" });
  const key = dataInput("Key", keyInput, "Null");
  const value = dataInput("Value", h("textarea", { rows: 6, spellcheck: "false" }), "Tombstone");
  const headers = h("textarea", { rows: 2, spellcheck: "false" });
  const partition = numberInput("Chosen by the key", 0);
  openDialog({
    title: `Produce to ${topic}`,
    action: "Produce",
    body: [key.element, value.element, field("Headers", headers, "One key=value on each line."), field("Partition", partition.input)],
    async submit() {
      /** @type {{partition: number, offset: string}} */
      const written = await call("records.produce", {
        topic,
        partition: partition.read(),
        key: keyInput.value ? key.read() : null,
        value: value.read(),
        headers: parsePairs(headers.value).map(([name, text]) => [name, { text }]),
      });
      toast(`Produced offset ${written.offset} in partition ${written.partition}`);
      onProduced();
    },
  });
}
