// The entry point: the session, the sidebar and the routing between pages.

import { SESSION_ENDED, call, messageOf } from "./api.js";
import { fill, h, icon } from "./dom.js";
import { aclsPage } from "./pages/acls.js";
import { brokerPage } from "./pages/broker.js";
import { brokersPage } from "./pages/brokers.js";
import { groupPage } from "./pages/group.js";
import { groupsPage } from "./pages/groups.js";
import { overviewPage } from "./pages/overview.js";
import { brand, signInPage } from "./pages/sign-in.js";
import { topicPage } from "./pages/topic.js";
import { topicsPage } from "./pages/topics.js";
import { transactionsPage } from "./pages/transactions.js";
import { href, notice } from "./view.js";
import { badge, button, header } from "./widgets.js";

/**
 * @typedef {object} Session
 * @property {"none" | "token" | "password"} method
 * @property {boolean} signedIn
 * @property {string | null} user
 * @property {string | null} bootstrap
 * @property {boolean} readOnly
 */

/** @typedef {(view: import("./view.js").View) => import("./dom.js").Child} Page */

/** @type {Map<string, [section: string, page: Page]>} */
const PAGES = new Map([
  ["overview", ["overview", overviewPage]],
  ["brokers", ["brokers", brokersPage]],
  ["broker", ["brokers", brokerPage]],
  ["topics", ["topics", topicsPage]],
  ["topic", ["topics", topicPage]],
  ["groups", ["groups", groupsPage]],
  ["group", ["groups", groupPage]],
  ["transactions", ["transactions", transactionsPage]],
  ["acls", ["acls", aclsPage]],
]);

/** @type {[import("./dom.js").IconName, string][]} */
const SECTIONS = [
  ["overview", "Overview"],
  ["brokers", "Brokers"],
  ["topics", "Topics"],
  ["groups", "Groups"],
  ["transactions", "Transactions"],
  ["acls", "ACLs"],
];

const root = document.getElementById("app") ?? document.body;
const prefersDark = matchMedia("(prefers-color-scheme: dark)");
let currentPage = new AbortController();
/** @type {Session | null} */
let session = null;

/** The theme follows the system's, unless the user has switched to the other one. */
function applyTheme() {
  const theme = localStorage.getItem("theme") ?? (prefersDark.matches ? "dark" : "light");
  document.documentElement.dataset.theme = theme;
}

function switchTheme() {
  const toDark = document.documentElement.dataset.theme !== "dark";
  if (toDark === prefersDark.matches) localStorage.removeItem("theme");
  else localStorage.setItem("theme", toDark ? "dark" : "light");
  applyTheme();
}

function route() {
  const [path, ...query] = location.hash.replace(/^#\/?/, "").split("?");
  return { path: path || "overview", params: new URLSearchParams(query.join("?")) };
}

/**
 * @param {Session} session
 * @param {string} current
 */
function sidebar({ method, user, bootstrap, readOnly }, current) {
  const links = SECTIONS.map(([name, title]) =>
    h("a", { href: href(name), "aria-current": name === current && "page" }, icon(name), title));
  const [first, ...others] = (bootstrap ?? "").split(",");
  const signOut = () => call("session.delete").finally(start);
  return h("aside", "", brand(), h("nav", "", links), h("footer", "",
    readOnly && badge("warn", "Read-only"),
    h("div", "target", h("small", "", "Cluster"), h("span", { title: bootstrap ?? "" }, first, others.length > 0 && ` +${others.length}`)),
    user && h("div", "target", h("small", "", "Signed in as"), h("span", "", user)),
    button([icon("theme"), "Switch theme"], switchTheme, "quiet"),
    method !== "none" && button([icon("exit"), "Sign out"], signOut, "quiet")));
}

/** @type {Page} */
function missingPage() {
  return [header("Not found"), notice("info", "The console has no such page.")];
}

function render() {
  currentPage.abort();
  currentPage = new AbortController();
  document.querySelectorAll("dialog").forEach((dialog) => dialog.close());
  if (!session) return;
  if (!session.signedIn) {
    fill(root, signInPage(session.method, start));
    return;
  }
  const { path, params } = route();
  const [section, page] = PAGES.get(path) ?? ["", missingPage];
  const view = { params, signal: currentPage.signal, readOnly: session.readOnly };
  fill(root, sidebar(session, section), h("main", "stack", page(view)));
  scrollTo(0, 0);
}

async function start() {
  const token = route().params.get("token");
  try {
    if (token) {
      history.replaceState(null, "", href("overview"));
      // After a stale link, the sign-in page asks for the current token.
      await call("session.create", { token }).catch(() => null);
    }
    session = await call("session.describe");
    render();
  } catch (error) {
    currentPage.abort();
    fill(root, h("main", "", notice("bad", messageOf(error))));
  }
}

applyTheme();
prefersDark.addEventListener("change", applyTheme);
addEventListener("hashchange", () => (route().params.has("token") ? start() : render()));
addEventListener(SESSION_ENDED, start);
start();
