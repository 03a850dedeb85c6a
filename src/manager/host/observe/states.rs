//! The states, health and roles by which reports describe members and agents.

base::open_enum! {
    /// The state of a node's process.
    pub enum MemberState {
        Running = "running",
        Starting = "starting",
        Stopping = "stopping",
        Stopped = "stopped",
        BackingOff = "backing-off",
        CrashLoop = "crash-loop",
        Removed = "removed",
        Held = "held",
        Foreign = "foreign",
        Unknown = "unknown",
    }
}

base::open_enum! {
    /// The result of a linearizable read through a member.
    pub enum MemberHealth {
        Healthy = "healthy",
        Unhealthy = "unhealthy",
        /// Only for a member of an unmanaged cluster, which has no agent to observe it.
        Unreachable = "unreachable",
        Unknown = "unknown",
    }
}

base::open_enum! {
    /// The role of a member in etcd, or of an agent in the control group.
    pub enum RaftRole {
        Leader = "leader",
        Follower = "follower",
        Learner = "learner",
        /// An agent that has not joined yet.
        Outside = "none",
    }
}
