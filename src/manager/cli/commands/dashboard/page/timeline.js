// Draws the restorable states over time, and shows the restore command for the selected moment.

/** @import { Gap, Status, Timeline } from "./api.js" */
import { get, reason } from "./api.js";
import { byId, element, fill, inputById, periodButtons, setNotice } from "./dom.js";
import { DAY_MS, HOUR_MS, MINUTE_MS, dateTime, tick, time } from "./format.js";

const TICK_STEPS = [
  ...[5, 15, 30].map((seconds) => seconds * 1000),
  ...[1, 2, 5, 10, 15, 30].map((minutes) => minutes * MINUTE_MS),
  ...[1, 2, 3, 6, 12].map((hours) => hours * HOUR_MS),
  ...[1, 2, 7, 30, 90].map((days) => days * DAY_MS),
];
const TICK_PIXELS = 80;
/** The pause after the last input before the agent is asked. */
const SETTLE_MS = 250;
const GAPS_LISTED = 4;
const CAUSES = {
  "no-deltas": "only backups are kept",
  missing: "changes were not recorded, or their files are missing or damaged",
  "new-epoch": "the cluster was recovered or restored",
};

/** @type {Timeline | null} */
let timeline = null;
/** @type {Status["backup"] | undefined} Undefined until the status is known. */
let backup;
let spanMs = DAY_MS;
/** @type {number | null} */
let selectedMs = null;
let settling = 0;

export function initTimeline() {
  periodButtons("backup-span", { "1 h": HOUR_MS, "24 h": DAY_MS, All: Infinity }, spanMs, (chosen) => {
    spanMs = chosen;
    draw();
  });
  const [slider, moment] = [inputById("slider"), inputById("moment")];
  slider.addEventListener("input", () => {
    moment.valueAsNumber = slider.valueAsNumber * 1000;
    select(moment.valueAsNumber);
  });
  moment.addEventListener("input", () => select(moment.valueAsNumber));
  byId("copy").addEventListener("click", copyCommand);
  new ResizeObserver(draw).observe(byId("marks"));
}

/** @param {Status["backup"]} report */
export function setBackupStatus(report) {
  backup = report;
  draw();
}

export async function pollBackups() {
  const listing = await get("backups");
  timeline = listing.timeline;
  setNotice(
    "backups",
    listing.problems.length ? `The timeline may be incomplete: ${listing.problems.join("; ")}` : "",
  );
  draw();
}

function draw() {
  const isEmpty = !timeline?.ranges.length;
  byId("timeline").hidden = isEmpty;
  byId("no-backups").hidden = !isEmpty;
  const empty = timeline
    ? "There is no restorable backup. Run etcd-manager backup create."
    : "Listing the backups…";
  fill(
    byId("no-backups"),
    backup === null ? "Backups are off. See the key enabled under [backup] in the spec." : empty,
  );
  if (!timeline || isEmpty) return;

  const { ranges, gaps, backups } = timeline;
  const endMs = Math.max(Date.now(), ...ranges.map((range) => range.last_ms));
  const oldestMs = Math.min(...ranges.map((range) => range.first_ms));
  const startMs = endMs - Math.min(spanMs, Math.max((endMs - oldestMs) * 1.03, MINUTE_MS));
  /** @type {(className: string, title: string, firstMs: number, lastMs?: number) => HTMLElement[]} */
  const mark = (className, title, firstMs, lastMs) => {
    if ((lastMs ?? firstMs) < startMs) return [];
    /** @param {number} ms */
    const percent = (ms) => (100 * (Math.max(ms, startMs) - startMs)) / (endMs - startMs);
    const span = element("span", className, element("span", className === "tick" ? "" : "unseen", title));
    span.style.left = `${percent(firstMs)}%`;
    if (lastMs !== undefined) span.style.width = `${percent(lastMs) - percent(firstMs)}%`;
    return [span];
  };
  // Without writes there are no new deltas, yet the last state stays current for as long as the recorder confirms it.
  const confirmedMs = gaps.at(-1)?.last_ms === null ? 0 : Math.min(backup?.recorded_ms ?? 0, endMs);
  fill(
    byId("marks"),
    ...ranges.flatMap(({ first_ms, last_ms }, index) =>
      mark("range", "", first_ms, index === ranges.length - 1 ? Math.max(last_ms, confirmedMs) : last_ms),
    ),
    ...gaps.filter(isUnexpected).flatMap((gap) => mark("gap", "", gap.first_ms, gap.last_ms ?? endMs)),
    ...backups.flatMap((it) =>
      it.is_verified
        ? mark("point verified", `Backup ${it.id}, verified (level: ${it.verification_level})`, it.at_ms)
        : mark("point", `Backup ${it.id}`, it.at_ms),
    ),
  );
  fill(byId("ticks"), ...ticks(startMs, endMs).flatMap(({ atMs, label }) => mark("tick", label, atMs)));
  hideOverhang(byId("ticks"));
  const listed = gaps.filter((gap) => isUnexpected(gap) && (gap.last_ms ?? endMs) >= startMs);
  const hidden = listed.length - GAPS_LISTED;
  fill(
    byId("gaps"),
    hidden > 0 && element("li", "muted", `${hidden} earlier gaps are not listed.`),
    ...listed.slice(-GAPS_LISTED).map((gap) => describeGap(gap, endMs)),
  );
  const slider = inputById("slider");
  [slider.min, slider.max] = [String(Math.floor(startMs / 1000)), String(Math.floor(endMs / 1000))];
  slider.valueAsNumber = Math.floor((selectedMs ?? endMs) / 1000);
  slider.setAttribute("aria-valuetext", selectedMs === null ? "none" : dateTime(selectedMs));
}

/**
 * Hides the labels that extend beyond either end of the axis. Moving them would misstate their time.
 * @param {HTMLElement} axis
 */
function hideOverhang(axis) {
  const bounds = axis.getBoundingClientRect();
  for (const label of axis.children) {
    const { left, right } = label.getBoundingClientRect();
    label.toggleAttribute("hidden", left < bounds.left || right > bounds.right);
  }
}

/**
 * The time between backups that are older than the deltas is left blank.
 * @param {Gap} gap
 */
function isUnexpected(gap) {
  return gap.cause !== "no-deltas";
}

/**
 * @param {Gap} gap
 * @param {number} nowMs
 */
function describeGap({ first_ms, last_ms, cause, after_revision }, nowMs) {
  const period = `${time(first_ms, nowMs)} to ${last_ms === null ? "now" : time(last_ms, nowMs)}`;
  const text = `Gap from ${period}, after revision ${after_revision}: ${CAUSES[cause]}.`;
  return element("li", "", element("span", "key gap"), text);
}

/**
 * @param {number} startMs
 * @param {number} endMs
 */
function ticks(startMs, endMs) {
  const leastMs = ((endMs - startMs) * TICK_PIXELS) / Math.max(byId("marks").clientWidth, TICK_PIXELS);
  const stepMs = TICK_STEPS.find((step) => step >= leastMs) ?? leastMs;
  const found = [];
  for (let atMs = Math.ceil(startMs / stepMs) * stepMs; atMs <= endMs; atMs += stepMs) {
    found.push({ atMs, label: tick(atMs, atMs % DAY_MS === 0 ? DAY_MS : stepMs) });
  }
  return found;
}

/** @param {number} atMs NaN while the input is incomplete. */
function select(atMs) {
  selectedMs = atMs >= 0 ? atMs : null;
  clearTimeout(settling);
  draw();
  // The previous command must not remain next to another moment.
  if (selectedMs === null) return showSelection(null, "Select a moment to get its restore command.");
  if (atMs > Date.now()) return showSelection(null, "This moment is in the future.");
  showSelection(null, "Looking up the state…");
  settling = window.setTimeout(async () => {
    const { command, text } = await get("restore", { at_ms: String(atMs) }).catch((error) => ({
      command: null,
      text: `Cannot look up the state: ${reason(error)}.`,
    }));
    if (selectedMs === atMs) showSelection(command, text);
  }, SETTLE_MS);
}

/**
 * @param {string | null} command
 * @param {string} text
 */
function showSelection(command, text) {
  const advice =
    " Run the command in the directory where you started the dashboard. It asks before it replaces any data.";
  byId("command-box").hidden = command === null;
  fill(byId("command"), command);
  fill(byId("copy"), "Copy");
  fill(byId("selection"), command === null ? text : text + advice);
}

async function copyCommand() {
  try {
    await navigator.clipboard.writeText(byId("command").textContent ?? "");
    fill(byId("copy"), "Copied");
  } catch {
    getSelection()?.selectAllChildren(byId("command"));
    fill(byId("copy"), "Press Ctrl-C");
  }
}
