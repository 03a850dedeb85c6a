// Polls the API, marks stale data and switches the theme.

/** @import { Overview } from "./api.js" */
import { get, reason } from "./api.js";
import { initCharts, pollHistory, rebuildCharts, setMembers } from "./charts.js";
import { renderAnswers, renderCluster } from "./cluster.js";
import { byId, fill, setNotice } from "./dom.js";
import { capitalise, duration, time } from "./format.js";
import { initLists, pollClients, pollRecoveries, renderCertificates, renderEvents } from "./lists.js";
import { initTimeline, pollBackups, setBackupStatus } from "./timeline.js";

/** The panels that show parts of the status. */
const STATUS_PANELS = ["attention", "operation", "members", "certificates"];

/** @type {number | null} When the status on the page was current. */
let statusMs = null;
/** Whether the server answered the last poll of the overview. */
let isServed = true;

/**
 * Runs a poll repeatedly. A hidden page does not poll, and catches up as soon as it is shown.
 * @param {number} pauseMs
 * @param {() => Promise<void>} poll
 */
async function repeat(pauseMs, poll) {
  for (;;) {
    if (!document.hidden) await poll();
    const waiting = new AbortController();
    await new Promise((resolve) => {
      setTimeout(resolve, pauseMs);
      document.addEventListener("visibilitychange", resolve, { signal: waiting.signal });
    });
    waiting.abort();
  }
}

/**
 * Marks a panel as stale while its poll fails.
 * @param {string} id
 * @param {number} pauseMs
 * @param {() => Promise<void>} poll
 */
function keepPanel(id, pauseMs, poll) {
  repeat(pauseMs, async () => {
    try {
      await poll();
      byId(id).classList.toggle("stale", !isServed);
    } catch (error) {
      byId(id).classList.add("stale");
      setNotice(id, `Cannot update: ${reason(error)}.`);
    }
  });
}

async function pollOverview() {
  try {
    render(await get("overview"));
    isServed = true;
  } catch (error) {
    isServed = false;
    const unknown = {
      level: /** @type {const} */ ("unknown"),
      label: "Unknown",
      text: "There is no current data.",
    };
    renderAnswers({ health: unknown, activity: unknown, loss: unknown });
    showFreshness(reason(error));
    for (const id of ["events", "load", "clients", "backups", "recoveries"]) byId(id).classList.add("stale");
  }
}

/** @param {Overview} overview */
function render(overview) {
  const { status, events, answers, connection_error: error } = overview;
  renderAnswers(answers);
  if (status.value) {
    statusMs = overview.now_ms - (status.age_ms ?? 0);
    document.title = `${status.value.cluster}: ${answers.health.label.toLowerCase()} · etcd-manager`;
    renderCluster(overview, status.value);
    renderCertificates(status.value);
    setMembers(status.value.members.map((member) => member.name));
    setBackupStatus(status.value.backup);
  }
  renderEvents(events.value ?? []);
  byId("events").classList.toggle("stale", events.is_stale);
  showFreshness(status.is_stale ? (error ?? "the agent is slow to respond") : null);
}

/** @param {string | null} cause Why the status is stale; null if it is current. */
function showFreshness(cause) {
  const isStale = cause !== null;
  for (const id of STATUS_PANELS) byId(id).classList.toggle("stale", isStale);
  const age = statusMs === null ? "" : ` for ${duration(Date.now() - statusMs)}`;
  byId("freshness").className = isStale ? "badge warning" : "badge good";
  fill(byId("freshness"), isStale ? `Stale${age}` : "Live");
  byId("stale").hidden = !isStale;
  if (!isStale) return;
  document.title = "Stale · etcd-manager";
  const since =
    statusMs === null ? "No data has arrived." : `This data is from ${time(statusMs, Date.now())} UTC.`;
  fill(byId("stale"), `${since} ${cause.startsWith("etcd") ? cause : capitalise(cause)}.`);
}

/** Follows the system's theme until the button is pressed. */
function initTheme() {
  const system = matchMedia("(prefers-color-scheme: dark)");
  const isDark = () => (localStorage.getItem("theme") ?? (system.matches ? "dark" : "light")) === "dark";
  const apply = () => {
    document.documentElement.dataset.theme = isDark() ? "dark" : "light";
    fill(byId("theme"), isDark() ? "Light theme" : "Dark theme");
    rebuildCharts();
  };
  byId("theme").addEventListener("click", () => {
    localStorage.setItem("theme", isDark() ? "light" : "dark");
    apply();
  });
  system.addEventListener("change", apply);
  apply();
}

initCharts();
initTimeline();
initLists();
initTheme();
repeat(1000, pollOverview);
keepPanel("load", 10_000, pollHistory);
keepPanel("clients", 10_000, pollClients);
keepPanel("backups", 10_000, pollBackups);
keepPanel("recoveries", 3000, pollRecoveries);
