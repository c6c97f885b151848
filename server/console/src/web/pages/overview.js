// The cluster's health, with live charts.

import { call } from "../api.js";
import { chart } from "../chart.js";
import { fill, h } from "../dom.js";
import { UNKNOWN, bytes, compact, count, plural } from "../format.js";
import { live, notice } from "../view.js";
import { card, header, link, muted, replicas, stats, table } from "../widgets.js";
import { nodeName, nodeRoles, nodeState } from "./brokers.js";

/** @typedef {import("./brokers.js").Health} Health */
/** @typedef {{name: string, partitions: number, endOffsets: string | null, bytes: number | null}} Sample */
/** @typedef {Sample & {rate: number | null}} Activity */

const BUSIEST_TOPICS = 6;

/** @param {Health} health */
function summary(health) {
  const up = health.nodes.filter((node) => node.state === "up").length;
  const isSevere = health.offline + health.underMinIsr > 0 || health.nodes.some((node) => node.state === "down");
  const verdict = health.healthy
    ? notice("good", h("strong", "", "The cluster is healthy"), h("span", "muted aside", `ID ${health.clusterId}`))
    : notice(isSevere ? "bad" : "warn", h("strong", "", `The cluster has ${plural(health.problems.length, "problem")}`),
      h("ul", "", health.problems.map((problem) => h("li", "", problem))));
  return [
    verdict,
    ...health.unchecked.map((text) => notice("info", `Not checked: ${text}`)),
    stats([
      ["Nodes up", `${up} / ${health.nodes.length}`, up < health.nodes.length && "bad"],
      ["Topics (incl. internal)", count(health.topics)],
      ["Partitions", count(health.partitions)],
      ["Under-replicated", count(health.underReplicated), health.underReplicated > 0 && "warn"],
      ["Below min ISR", count(health.underMinIsr), health.underMinIsr > 0 && "bad"],
      ["Offline", count(health.offline), health.offline > 0 && "bad"],
    ]),
  ];
}

/** @param {Health} health */
function nodes(health) {
  return table([
    ["Node", nodeName],
    ["State", nodeState],
    ["Roles", (node) => nodeRoles(node, health)],
    ["Leaders", (node) => count(node.leaders), "number"],
  ], health.nodes);
}

/** @param {Health} health */
function affectedPartitions({ affected, offline, underReplicated }) {
  const isPartial = Math.max(offline, underReplicated) > affected.length;
  return affected.length > 0 && card(`Affected partitions${isPartial ? ` (first ${affected.length})` : ""}`, table([
    ["Topic", (partition) => link("topic", partition.topic)],
    ["Partition", (partition) => partition.partition],
    ["Leader", (partition) => partition.leader ?? h("span", "bad", "none")],
    ["Replicas", replicas],
  ], affected));
}

/** Returns a function that adds each topic's rate since the previous sample. */
function rateMeter() {
  /** @type {Map<string, string | null>} */
  let previous = new Map();
  let previousTime = 0;
  /** @type {(samples: Sample[]) => Activity[]} */
  return (samples) => {
    const now = performance.now();
    const activities = samples.map((sample) => {
      const before = previous.get(sample.name);
      const added = before && sample.endOffsets ? Number(BigInt(sample.endOffsets) - BigInt(before)) : null;
      // The offsets decrease if the topic was deleted and created again.
      return { ...sample, rate: added === null ? null : (Math.max(added, 0) * 1000) / (now - previousTime) };
    });
    previous = new Map(samples.map((sample) => [sample.name, sample.endOffsets]));
    previousTime = now;
    return activities;
  };
}

/** @param {import("../view.js").View} view */
export function overviewPage(view) {
  const rate = chart("Records per second", compact);
  const stored = chart("Topic data", bytes, { tone: "teal", base: 1024 });
  const lagging = chart("Under-replicated partitions", compact, { tone: "amber" });
  const nodeList = h("div", "derived");
  const affected = h("div", "status derived");

  const health = live(view, async (signal) => {
    /** @type {Health} */
    const health = await call("cluster.health", {}, signal);
    lagging.add(health.underReplicated);
    return health;
  }, (health) => {
    fill(nodeList, nodes(health));
    fill(affected, affectedPartitions(health));
    return summary(health);
  });

  const measure = rateMeter();
  const activity = live(view, async (signal) => {
    const topics = measure((await call("cluster.activity", {}, signal)).topics);
    if (topics.length === 0 || topics.some((topic) => topic.rate !== null)) {
      rate.add(topics.reduce((sum, topic) => sum + (topic.rate ?? 0), 0));
    }
    if (topics.every((topic) => topic.bytes !== null)) {
      stored.add(topics.reduce((sum, topic) => sum + (topic.bytes ?? 0), 0));
    }
    topics.sort((a, b) => (b.rate ?? 0) - (a.rate ?? 0) || (b.bytes ?? 0) - (a.bytes ?? 0));
    return topics.slice(0, BUSIEST_TOPICS);
  }, (topics) => table([
    ["Topic", (topic) => link("topic", topic.name), "wrap"],
    ["Records/s", (topic) => (topic.rate === null ? muted(UNKNOWN) : compact(topic.rate)), "number"],
    ["Size", (topic) => bytes(topic.bytes), "number"],
  ], topics, "There are no topics."));

  return [
    header("Overview"),
    health.element,
    h("div", "columns", rate.element, stored.element, lagging.element),
    h("div", "columns wide", card("Nodes", nodeList), card("Busiest topics", activity.element)),
    affected,
  ];
}
