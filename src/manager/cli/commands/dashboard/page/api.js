// The types of the JSON that `etcd-manager dashboard` serves, and the function that fetches it.

/** @typedef {"good" | "busy" | "warning" | "bad" | "unknown"} Level */
/** @typedef {{level: Level, label: string, text: string}} Answer */
/**
 * @template T
 * @typedef {{value: T | null, age_ms: number | null, is_stale: boolean}} Part
 */
/** @typedef {{file: string, expires: string | null, days_left: number | null, warning: string | null}} Certificate */
/**
 * @typedef {object} Member See docs/monitoring/status-json.md.
 * @property {string} name
 * @property {string} [host]
 * @property {string | null} zone
 * @property {string} state
 * @property {"healthy" | "unhealthy" | "unknown"} health
 * @property {string | null} reason
 * @property {string | null} role
 * @property {number | null} lag
 * @property {number | null} db_bytes
 * @property {number | null} quota_bytes
 * @property {number | null} uptime_s
 * @property {string | null} version
 * @property {string} [program]
 * @property {Certificate | null} certificate
 */
/** @typedef {Omit<Certificate, "file"> & {holder: string, role: string, serial: string}} ClientCertificate */
/** @typedef {{host: string, answers: boolean, certificate: Certificate | null}} Host */
/**
 * @typedef {object} Status
 * @property {string} cluster
 * @property {string | null} cluster_id
 * @property {number} spec_revision
 * @property {string} [rebuilding]
 * @property {{voters: number, healthy: number, tolerance: number}} quorum
 * @property {{host: string}} agent
 * @property {{text: string}[]} [weak_points]
 * @property {{nodes: string[], phase: string, text: string} | null} [drain]
 * @property {Member[]} members
 * @property {Host[]} hosts
 * @property {ClientCertificate[]} [client_certificates]
 * @property {{recorded_ms: number | null} | null} backup
 */
/**
 * @typedef {object} ClusterEvent See docs/monitoring/events-json.md.
 * @property {number} number
 * @property {number} at_ms
 * @property {string} kind
 * @property {string} host
 * @property {string} node
 * @property {string} what
 * @property {string} why
 * @property {string} outcome
 * @property {string} result
 */
/**
 * @typedef {object} Operation
 * @property {string} kind
 * @property {string} title
 * @property {string | null} step
 * @property {{text: string, has_failed: boolean}[]} finished
 * @property {string[]} planned
 */
/**
 * @typedef {object} Overview
 * @property {number} now_ms
 * @property {string | null} connection_error
 * @property {Part<Status>} status
 * @property {Part<ClusterEvent[]>} events
 * @property {Operation | null} operation
 * @property {{level: Level, text: string}[]} problems
 * @property {{text: string, command: string | null} | null} next_step
 * @property {{health: Answer, activity: Answer, loss: Answer}} answers
 */
/**
 * @typedef {object} Sample
 * @property {number} at_ms
 * @property {number | null} requests_per_s
 * @property {number | null} fsync_ms
 * @property {number | null} db_bytes
 * @property {number | null} quota_bytes
 * @property {number | null} lag
 */
/** @typedef {{interval_ms: number, nodes: Record<string, Sample[]>, problems: string[]}} History */
/**
 * @typedef {object} Gap
 * @property {number} first_ms
 * @property {number | null} last_ms Null if the gap lasts until now.
 * @property {"no-deltas" | "missing" | "new-epoch"} cause
 * @property {number} after_revision
 */
/**
 * @typedef {object} Timeline
 * @property {{first_ms: number, last_ms: number}[]} ranges
 * @property {Gap[]} gaps
 * @property {{id: string, at_ms: number, is_verified: boolean, verification_level: string | null}[]} backups
 */
/**
 * @typedef {object} Recovery
 * @property {number} id
 * @property {string} phase
 * @property {number} begun_ms
 * @property {string} text
 * @property {{recovered_revision: number, known_lost: {first: number, last: number} | null,
 *   possibly_lost_entries: number | null} | null} outcome
 */
/**
 * @typedef {object} Responses
 * @property {Overview} overview
 * @property {History} history
 * @property {{rows: string[][], notes: string[]}} clients The first row has the headings.
 * @property {{timeline: Timeline, problems: string[]}} backups
 * @property {{command: string | null, text: string}} restore
 * @property {Recovery[]} recoveries
 * @property {import("./usage.js").Analysis} usage
 */

/** The overview comes from memory. For the rest, the server waits up to 12 s for an agent. */
const OVERVIEW_TIMEOUT_MS = 4000;
const TIMEOUT_MS = 15_000;

/**
 * @template {keyof Responses} Name
 * @param {Name} name
 * @param {Record<string, string>} [query]
 * @returns {Promise<Responses[Name]>}
 */
export async function get(name, query) {
  const signal = AbortSignal.timeout(name === "overview" ? OVERVIEW_TIMEOUT_MS : TIMEOUT_MS);
  const response = await fetch(`api/${name}?${new URLSearchParams(query)}`, { signal }).catch((cause) => {
    throw new Error(
      "etcd-manager dashboard is not responding. If it has exited, start it and open its new URL",
      { cause },
    );
  });
  if (!response.ok) throw new Error((await response.text()).trim().replace(/\.$/, ""));
  return response.json();
}

/** @param {unknown} error */
export function reason(error) {
  return error instanceof Error ? error.message : String(error);
}
