//! Membership changes: the responses, the safety checks, and the behaviour of joining and removed
//! members.

mod answers;
mod crash;
mod etcdctl;
mod grow;
mod v2;
mod versions;
