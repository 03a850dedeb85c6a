// The key space panel: a bar chart of the largest prefixes, which the server computes on request.

import { get, reason } from "./api.js";
import { byId, element, fill, setNotice } from "./dom.js";
import { bytes, capitalise, count, dateTime } from "./format.js";

/**
 * @typedef {{keys: number, bytes: number, old_bytes: number, growth_bytes: number, writes: number}} Counts
 * @typedef {Counts & {name: string, is_partial: boolean}} Row
 * @typedef {{is_running: boolean, report: Report | null, error: string | null}} Analysis
 */

/**
 * @typedef {object} Report
 * @property {{at_ms: number}} since
 * @property {{at_ms: number}} until
 * @property {{member: string, free_bytes: number | null} | null} database
 * @property {number} current_bytes
 * @property {number} old_bytes
 * @property {Row[]} prefixes
 * @property {Counts} unlisted
 * @property {number} unlisted_prefixes
 * @property {string[]} notes
 */

const POLL_MS = 1000;

const button = element("button", "", "Analyse");
const legend = element("ul", "legend");
const content = element("div", "content");

/** @param {boolean} start Whether to request a new analysis. */
async function follow(start) {
  button.disabled = true;
  try {
    let analysis = await get("usage", { start: String(start) });
    while (analysis.is_running) {
      fill(button, "Reading backups…");
      await new Promise((resolve) => setTimeout(resolve, POLL_MS));
      analysis = await get("usage");
    }
    render(analysis.report);
    setNotice("usage", capitalise(analysis.error ?? analysis.report?.notes.join(" ") ?? ""));
  } catch (error) {
    setNotice("usage", `Cannot update: ${reason(error)}.`);
  }
  fill(button, "Analyse");
  button.disabled = false;
}

/** @param {Report | null} report */
function render(report) {
  if (!report) {
    fill(legend);
    fill(content, element("p", "empty", "Operators can analyse the backups to find the largest prefixes."));
    return;
  }
  const { database, since, until } = report;
  fill(
    legend,
    element("li", "", element("span", "key usage-current"), `Current data ${bytes(report.current_bytes)}`),
    element("li", "", element("span", "key usage-old"), `Old revisions ${bytes(report.old_bytes)}`),
    typeof database?.free_bytes === "number" &&
      element("li", "", `Free space on ${database.member} ${bytes(database.free_bytes)}`),
  );
  const rows = [...report.prefixes];
  if (report.unlisted_prefixes > 0) {
    const name = `(${count(report.unlisted_prefixes, "more prefix", "more prefixes")})`;
    rows.push({ ...report.unlisted, name, is_partial: false });
  }
  const largest = Math.max(1, ...rows.map((row) => row.bytes + row.old_bytes));
  const period = `Data of ${dateTime(until.at_ms)}; growth and writes since ${dateTime(since.at_ms)}.`;
  fill(
    content,
    rows.length === 0 && element("p", "empty", "The store has no keys."),
    element("ul", "usage-rows", ...rows.map((row) => bar(row, largest))),
    element("p", "muted detail", `${period} A result is reused for one minute.`),
  );
}

/**
 * @param {Row} row
 * @param {number} largest The size of a full bar.
 */
function bar(row, largest) {
  const [current, old] = [element("span", "usage-current"), element("span", "usage-old")];
  current.style.width = `${(100 * row.bytes) / largest}%`;
  old.style.width = `${(100 * row.old_bytes) / largest}%`;
  const track = element("div", "usage-bar", current, old);
  track.title = `${bytes(row.bytes)} of current data, ${bytes(row.old_bytes)} of old revisions`;
  track.setAttribute("role", "img");
  const label = row.name ? `${row.name}${row.is_partial ? " (other keys)" : ""}` : "(keys without a slash)";
  const name = element("span", "usage-name", label);
  name.title = label;
  const growth = `${row.growth_bytes < 0 ? "−" : "+"}${bytes(Math.abs(row.growth_bytes))}`;
  return element(
    "li",
    "",
    name,
    element("span", "usage-size", bytes(row.bytes + row.old_bytes)),
    track,
    element("span", "muted detail", `${count(row.keys, "key")} · ${growth} · ${count(row.writes, "write")}`),
  );
}

const header = element("header", "", element("h2", "", "Key space"), legend, button);
const panel = element("section", "panel", header, element("p", "notice"), content);
panel.id = "usage";
byId("backups").after(panel);
setNotice("usage", "");
button.addEventListener("click", () => follow(true));
follow(false);
