// Renders the summary, the problems, the operation in progress and the topology.

/** @import { Answer, Member, Overview, Status } from "./api.js" */
import { byId, element, fill } from "./dom.js";
import { bytes, capitalise, count, duration } from "./format.js";

/** The number of `--series-N` colours in style.css. */
const COLOURS = 7;
const HEALTH_LEVELS = { healthy: "good", unhealthy: "bad", unknown: "unknown" };
/** The finished steps that stay visible. */
const FINISHED_SHOWN = 3;

/**
 * The CSS variable with the colour of the member at this position.
 * @param {number} index
 */
export function colourOf(index) {
  return `--series-${index % COLOURS}`;
}

/** @param {number} index */
export function swatch(index) {
  const key = element("span", "key");
  key.style.background = `var(${colourOf(index)})`;
  return key;
}

/** @param {Overview["answers"]} answers */
export function renderAnswers({ health, activity, loss }) {
  /** @type {[string, Answer][]} */
  const questions = [
    ["Is it healthy?", health],
    ["What is it doing?", activity],
    ["What would I lose if it failed now?", loss],
  ];
  const cards = questions.map(([question, { level, label, text }]) =>
    element(
      "article",
      `panel answer ${level}`,
      element("h2", "", question),
      element("p", "verdict", element("span", "icon"), capitalise(label.toLowerCase())),
      element("p", "muted", prose(capitalise(text))),
    ),
  );
  fill(byId("answers"), ...cards);
}

/**
 * @param {Overview} overview
 * @param {Status} status
 */
export function renderCluster(overview, status) {
  const agents = status.hosts.filter((host) => host.answers).length;
  const identity = [
    status.cluster_id && `cluster ${status.cluster_id}`,
    `spec revision ${status.spec_revision}`,
    status.hosts.length > 0 && `${agents} of ${count(status.hosts.length, "agent")} reachable`,
  ];
  fill(byId("name"), status.cluster || "No cluster");
  fill(byId("identity"), identity.filter(Boolean).join(" · "));
  renderProblems(overview);
  renderOperation(overview.operation);
  // A restore or recovery stops every node, whatever the last status reported.
  const kind = status.rebuilding ?? overview.operation?.kind;
  if (kind === "restore" || kind === "recovery") fill(byId("quorum"));
  else renderQuorum(status);
  renderTopology(status);
  renderNotes(status);
}

/** @param {Status} status */
function renderNotes({ drain, weak_points: points = [] }) {
  const notes = points.map(({ text }) => element("li", "", element("span", "badge", "note"), prose(text)));
  if (drain) notes.unshift(element("li", "", element("span", "badge busy", "drain"), drain.text));
  byId("member-notes").hidden = notes.length === 0;
  fill(byId("member-notes"), ...notes);
}

/**
 * Shows the parts of a message that are in backticks as code.
 * @param {string} text
 */
function prose(text) {
  const parts = text.split(/`([^`]+)`/);
  return element("span", "", ...parts.map((part, index) => (index % 2 ? element("code", "", part) : part)));
}

/** @param {Overview} overview */
function renderProblems({ problems, next_step: next }) {
  const items = problems.map(({ level, text }) => element("li", level, element("span", "icon"), prose(text)));
  if (next) {
    const command = next.command && element("code", "next-command", next.command);
    const text = element("span", "", element("strong", "", "Next step: "), prose(`${next.text} `), command);
    items.push(element("li", "busy", element("span", "icon"), text));
  }
  fill(byId("attention-title"), problems.length ? "Needs attention" : "Advice");
  byId("attention").hidden = items.length === 0;
  fill(byId("problems"), ...items);
}

/** @param {Overview["operation"]} operation */
function renderOperation(operation) {
  /** @type {(level: string, state: string, text: string) => HTMLElement} */
  const step = (level, state, text) => element("li", "", element("span", `badge ${level}`, state), text);
  const steps = operation && [
    ...operation.finished
      .slice(-FINISHED_SHOWN)
      .map(({ text, has_failed }) => (has_failed ? step("bad", "failed", text) : step("good", "done", text))),
    ...(operation.step ? [step("busy", "now", operation.step)] : []),
    ...operation.planned.map((text) => step("unknown", "next", text)),
  ];
  byId("operation").hidden = !steps?.length;
  fill(byId("operation-title"), `In progress: ${operation?.title}`);
  fill(byId("steps"), ...(steps ?? []));
}

/** @param {Status} status */
function renderQuorum({ quorum: { voters, healthy, tolerance }, members }) {
  if (voters === 0) return fill(byId("quorum"));
  const level = tolerance > 0 ? "good" : tolerance === 0 ? "warning" : "bad";
  // A member whose agent is down may well be healthy.
  const isUncertain = members.some((member) => member.health === "unknown");
  const none = isUncertain ? "May survive no failure" : "Survives no failure";
  const lost = isUncertain ? "No quorum seen" : "No quorum";
  const text = tolerance < 0 ? lost : tolerance ? `Survives ${count(tolerance, "failure")}` : none;
  const votes = Array.from({ length: voters }, (_, index) =>
    element("span", index < healthy ? `vote ${level}` : "vote"),
  );
  const needed = `${healthy} of ${voters} voters, ${Math.floor(voters / 2) + 1} needed`;
  fill(byId("quorum"), ...votes, element("span", "muted", needed), element("span", `badge ${level}`, text));
}

/** @param {Status} status */
function renderTopology({ members, drain }) {
  // A leader that was cut off may still claim the role, so prefer a healthy one.
  const leaders = members.filter((member) => member.role === "leader");
  const leader = leaders.find((member) => member.health === "healthy") ?? leaders[0];
  const drained = drain?.phase === "drained" ? drain.nodes : [];
  const cards = members.map((member, index) =>
    memberCard(member, index, drained.includes(member.name) && member.state !== "running"),
  );
  const others = cards.filter((_, index) => members[index] !== leader);
  fill(
    byId("topology"),
    leader
      ? cards[members.indexOf(leader)]
      : element("p", "member absent", members.length ? "No leader" : "No members"),
    others.length > 0 && element("ul", "followers", ...others.map((card) => element("li", "", card))),
  );
}

/**
 * @param {Member} member
 * @param {number} index
 * @param {boolean} isDrained
 */
function memberCard(member, index, isDrained) {
  const { db_bytes: size, quota_bytes: quota, lag, uptime_s: uptime } = member;
  const level = isDrained ? "busy" : HEALTH_LEVELS[member.health];
  const share = size !== null && quota ? ` · ${Math.round((100 * size) / quota) || "<1"}% of quota` : "";
  const facts = [
    ["Database", size !== null && bytes(size) + share],
    ["Lag", lag !== null && count(lag, "entry", "entries")],
    ["Uptime", uptime !== null && duration(uptime * 1000)],
    ["Version", member.version && `${member.program ?? "etcd"} ${member.version}`],
  ].filter(([, value]) => value);
  const state = ["running", "unknown"].includes(member.state) ? member.health : member.state;
  return element(
    "article",
    `member ${isDrained ? "drained" : member.health} ${member.role ?? ""}`,
    element(
      "header",
      "",
      swatch(index),
      element("h3", "", member.name),
      member.role && element("span", member.role === "leader" ? "badge leads" : "badge", member.role),
      element("span", "muted", [member.host, member.zone].filter(Boolean).join(" · ")),
      element("span", `health ${level}`, element("span", "icon"), isDrained ? "drained" : state),
    ),
    member.reason && element("p", "reason", member.reason),
    facts.length > 0 &&
      element(
        "dl",
        "",
        ...facts.map(([name, value]) =>
          element("div", "", element("dt", "", name), element("dd", "", value)),
        ),
      ),
  );
}
