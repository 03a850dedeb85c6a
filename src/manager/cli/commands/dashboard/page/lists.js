// Renders the events, the clients, the recovery reports and the certificates.

/** @import { Certificate, ClusterEvent, Recovery, Status } from "./api.js" */
import { get } from "./api.js";
import { byId, element, fill, inputById, setNotice, table } from "./dom.js";
import { count, dateTime, time } from "./format.js";

/** @type {Record<string, string | undefined>} */
const OUTCOME_LEVELS = { begun: "busy", done: "good", reached: "good", failed: "bad", refused: "bad" };
/** @type {Record<string, string | undefined>} Everyday terms for the stored kinds and outcomes. */
const LABELS = { settled: "request", lineage: "cluster", begun: "started", reached: "completed" };
/** @type {Record<string, [string, string] | undefined>} The level and label of each final phase. */
const PHASES = { closed: ["good", "completed"], aborted: ["warning", "aborted"] };

/** @type {ClusterEvent[]} */
let events = [];
let shownEvents = "";
let shownReports = "";

export function initLists() {
  inputById("filter").addEventListener("input", () => renderEvents(events));
}

export async function pollClients() {
  const { rows, notes } = await get("clients");
  setNotice("clients", notes.map((note) => `${note}.`).join(" "));
  fill(byId("client-list"), table(rows[0], rows.slice(1)));
}

/** @param {ClusterEvent[]} all Oldest first. */
export function renderEvents(all) {
  events = all;
  const filter = inputById("filter").value.trim().toLowerCase();
  const key = JSON.stringify([filter, all.at(-1), new Date().getUTCDate()]);
  if (key === shownEvents) return;
  shownEvents = key;
  /** @param {ClusterEvent} event */
  const matches = ({ kind, node, what, why, outcome, result }) =>
    [kind, LABELS[kind], node, what, why, outcome, LABELS[outcome], result]
      .join(" ")
      .toLowerCase()
      .includes(filter);
  const rows = all
    .filter(matches)
    .reverse()
    .map((event) => [
      element("time", "muted", time(event.at_ms, Date.now())),
      element("span", "kind", LABELS[event.kind] ?? event.kind),
      element(
        "span",
        "",
        event.kind === "leader" && event.host && `${event.host}: `,
        event.node && !event.what.includes(event.node) && `${event.node}: `,
        event.what,
        ...[(event.result !== event.outcome && event.result) || event.why]
          .filter(Boolean)
          .map((text) => element("span", "detail muted", text)),
      ),
      element(
        "span",
        `badge ${OUTCOME_LEVELS[event.outcome] ?? "warning"}`,
        LABELS[event.outcome] ?? event.outcome,
      ),
    ]);
  const empty = element("p", "empty", filter ? "No event matches the filter." : "No events yet.");
  fill(byId("event-list"), rows.length ? table(["Time", "Kind", "Event", "Outcome"], rows) : empty);
}

/** Fetches the reports if there has been a recovery event since the last time, or a recovery is in progress. */
export async function pollRecoveries() {
  const key = JSON.stringify([events.filter((event) => event.kind === "recovery").at(-1)]);
  if (key === shownReports) return;
  shownReports = "";
  const reports = await get("recoveries");
  if (reports.every((report) => PHASES[report.phase])) shownReports = key;
  setNotice("recoveries", "");
  if (reports.length === 0) return fill(byId("reports"), element("p", "empty", "This cluster has had none."));
  // Existing elements are updated in place, so that they stay open and keep the focus.
  const items = reports.map((report) => {
    const details =
      document.getElementById(`recovery-${report.id}`) ??
      element("details", "", element("summary", ""), element("pre", ""));
    details.id = `recovery-${report.id}`;
    const [level, label] = PHASES[report.phase] ?? ["busy", "in progress"];
    fill(
      details.children[0],
      element("strong", "", `Recovery ${report.id}`),
      element("time", "muted", time(report.begun_ms, Date.now())),
      element("span", `badge ${level}`, label),
      report.outcome && element("span", "detail muted", describeOutcome(report.outcome)),
    );
    fill(details.children[1], report.text);
    return details;
  });
  const list = byId("reports");
  if (items.length !== list.children.length || items[0] !== list.children[0]) list.replaceChildren(...items);
}

/** @param {NonNullable<Recovery["outcome"]>} outcome */
function describeOutcome({ recovered_revision, known_lost, possibly_lost_entries: entries }) {
  const parts = [
    `Recovered up to revision ${recovered_revision}`,
    known_lost && `lost revisions ${known_lost.first} to ${known_lost.last}`,
    entries === null && "further loss is unknown",
    entries && `up to ${count(entries, "log entry", "log entries")} possibly lost`,
  ];
  return parts.filter(Boolean).join("; ");
}

/** @param {Status} status */
export function renderCertificates({ members, hosts, client_certificates: clients = [] }) {
  /** @type {(owner: string, certificate: Certificate | null) => (Certificate & {owner: string})[]} */
  const owned = (owner, certificate) => (certificate ? [{ owner, ...certificate }] : []);
  const certificates = [
    ...members.flatMap((member) => owned(`Node ${member.name}`, member.certificate)),
    ...hosts.flatMap((host) => owned(`Agent on ${host.host}`, host.certificate)),
    ...clients.flatMap((it) => owned(`${it.holder} (${it.role})`, { ...it, file: it.serial })),
  ].sort((one, other) => (one.expires ?? "").localeCompare(other.expires ?? ""));
  const rows = certificates.map(({ owner, file, expires, days_left: days, warning }) => {
    const level = days === null || days < 0 ? "bad" : warning ? "warning" : "good";
    const label = days === null ? "unreadable" : days < 0 ? "expired" : count(days, "day");
    const name = element("span", "", owner, warning && element("span", "detail muted", warning));
    name.title = file;
    return [
      name,
      expires && element("time", "muted", dateTime(Date.parse(expires)).slice(0, 10)),
      element("span", `badge ${level}`, label),
    ];
  });
  const empty = element("p", "empty", "No reachable node or agent uses TLS.");
  fill(byId("expiry"), rows.length ? table(["Certificate", "Expires", "Left"], rows) : empty);
}
