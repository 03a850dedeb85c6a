//! The kinds and outcomes of events (docs/monitoring/events-json.md).

base::open_enum! {
    pub enum EventKind {
        Spec = "spec",
        Request = "request",
        Settled = "settled",
        Step = "step",
        Lineage = "lineage",
        Member = "member",
        Node = "node",
        Pause = "pause",
        Drain = "drain",
        Leader = "leader",
        Agent = "agent",
        Recovery = "recovery",
        Backup = "backup",
        Corruption = "corruption",
    }
}

base::open_enum! {
    /// `Failed` and the later variants are also the outcomes of a settled request.
    pub enum EventOutcome {
        Begun = "begun",
        Done = "done",
        Failed = "failed",
        Reached = "reached",
        Refused = "refused",
        Held = "held",
        Deferred = "deferred",
        Postponed = "postponed",
    }
}
