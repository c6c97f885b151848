// A live area chart of the samples that this page has taken.

import { fill, h, svg } from "./dom.js";
import { UNKNOWN, clock } from "./format.js";

/** The chart shows at most the last five minutes, and stretches a shorter history. */
const SPAN_MAX_MS = 300_000;
const SPAN_MIN_MS = 20_000;

/** The size of the plot's own coordinates. CSS stretches them. */
const SIZE = 1000;

/**
 * A round number that is at least `value`, and whose half is round too.
 * @param {number} value
 * @param {number} base 1000, or 1024 for bytes.
 */
function axisTop(value, base) {
  const unit = base ** Math.floor(Math.log(Math.max(value, 1)) / Math.log(base));
  const steps = [1.2, 1.6, 2, 3, 4, 6, 8, 10, 12, 16, 20, 30, 40, 60, 80, 100, 120, 160, 200, 300, 400, 600, 800];
  const fits = steps.filter((step) => step * unit >= value && (unit > 1 || step % 2 === 0));
  return (fits[0] ?? base) * unit;
}

/**
 * @param {string} title
 * @param {(value: number) => string} format
 * @param {{tone?: string, base?: number}} [options]
 */
export function chart(title, format, { tone = "", base = 1000 } = {}) {
  /** @type {{time: number, value: number}[]} */
  let samples = [];
  /** @type {number | null} The pointer's position, from 0 to 1. */
  let pointer = null;
  const reading = h("strong", "", UNKNOWN);
  const yAxis = h("div", "y-axis");
  const xAxis = h("div", "x-axis");
  const plot = svg("svg", { viewBox: `0 0 ${SIZE} ${SIZE}`, preserveAspectRatio: "none", role: "img", "aria-label": title });

  function draw() {
    const last = samples.at(-1);
    const end = last?.time ?? Date.now();
    const span = Math.max(end - (samples[0]?.time ?? end), SPAN_MIN_MS);
    const top = axisTop(Math.max(0, ...samples.map((sample) => sample.value)), base);
    /** @param {number} time */
    const x = (time) => SIZE - ((end - time) / span) * SIZE;
    const points = samples.map(({ time, value }) => `${x(time)},${SIZE - (value / top) * SIZE}`);
    const pointed = pointer === null ? undefined : samples.find(({ time }) => x(time) >= (pointer ?? 0) * SIZE);
    const shown = pointed ?? last;
    fill(plot,
      svg("path", { class: "grid", d: `M0,0H${SIZE}M0,${SIZE / 2}H${SIZE}M0,${SIZE}H${SIZE}` }),
      last && [
        svg("path", { class: "area", d: `M${x(samples[0].time)},${SIZE}L${points.join("L")}V${SIZE}Z` }),
        svg("path", { class: "line", d: `M${points.join("L")}` }),
      ],
      shown && svg("path", { class: "dot", d: `M${points[samples.indexOf(shown)]}h0` }));
    fill(reading, pointed && h("small", "", clock(pointed.time)), shown ? format(shown.value) : UNKNOWN);
    fill(yAxis, [top, top / 2, 0].map((value) => h("span", "", format(value))));
    fill(xAxis, [end - span, end].map((time) => h("span", "", clock(time))));
  }

  plot.addEventListener("pointermove", (event) => {
    const { left, width } = plot.getBoundingClientRect();
    pointer = (event.clientX - left) / width;
    draw();
  });
  plot.addEventListener("pointerleave", () => {
    pointer = null;
    draw();
  });
  draw();
  return {
    element: h("section", `card chart ${tone}`, h("header", "", h("h2", "", title), reading), h("div", "plot", yAxis, plot, xAxis)),
    /** @param {number} value */
    add(value) {
      const time = Date.now();
      samples = [...samples.filter((sample) => time - sample.time <= SPAN_MAX_MS), { time, value }];
      draw();
    },
  };
}
