//! Performs committed tasks on a fake node. Each takes effect atomically.

use base::MemberId;
use control::{
    Task,
    recovery::{Phase, RecoveryEntry},
};
use disk::Disk as _;
use host::{BoxError, RecoveryError};
use lineage::{Attempt, Choice};
use spec::DataPaths;
use supervise::{NodeDir, ShimConfig};

use super::FakeMachine;
use crate::{
    etcd::FIRST_ENTRY,
    node::{MemberData, Node},
    world::{BUILT_LATE, STATE_DIR, World},
};

#[derive(Default)]
pub(super) struct TaskOutput {
    pub(super) text: String,
    /// An entry to commit before the task ends.
    pub(super) entry: Option<RecoveryEntry>,
}

impl FakeMachine {
    pub(super) fn run_task(&self, task: &Task) -> Result<TaskOutput, BoxError> {
        let (world, index) = (&mut *self.world.lock(), self.index);
        match task {
            Task::Start { data_dir, epoch, launch, .. } => {
                let paths = DataPaths { data_dir: data_dir.into(), wal_dir: None };
                let config = host::machine::start_config(
                    &self.host(),
                    &world.nodes[index].name,
                    &paths,
                    *epoch,
                    launch.as_ref(),
                );
                let is_unlisted = matches!(config, Err(host::TaskError::NotInSpec { .. }));
                let is_recovering = self
                    .control
                    .state()
                    .recovery
                    .as_ref()
                    .is_some_and(|it| it.phase == Phase::Opened);
                assert!(
                    !(is_unlisted && is_recovering),
                    "R19: a recovery cannot start a voter that is not in the spec"
                );
                self.start(world, &config?)?;
            }
            Task::Stop { for_good } => {
                if !for_good {
                    world.check_restart(index);
                }
                world.nodes[index].stop();
            }
            Task::Archive { .. } => {
                world.check_archive(index);
                let node = &mut world.nodes[index];
                node.stop();
                (node.disk.member, node.record) = (None, None);
            }
            Task::MoveLeader { to } => world.move_leader(index, *to)?,
            Task::Install { choice, .. } => self.install(&mut world.nodes[index], choice)?,
            _ => return self.run_recovery_task(world, task),
        }
        Ok(TaskOutput::default())
    }

    fn start(&self, world: &mut World, config: &ShimConfig) -> Result<(), BoxError> {
        if world.nodes[self.index].is_alive() {
            return Ok(());
        }
        let state = self.control.state();
        world.check_start(self.index, &config.launch, &state);
        world.launch(self.index, config.launch.clone(), state.lineage().unwrap())?;
        let node = &mut world.nodes[self.index];
        node.exits = 0;
        let dir = NodeDir::of(STATE_DIR.as_ref(), &node.name);
        node.system_disk.create_dir_all(dir.root())?;
        dir.write_config(&*node.system_disk, config)?;
        Ok(())
    }

    fn run_recovery_task(&self, world: &mut World, task: &Task) -> Result<TaskOutput, BoxError> {
        world.follow_fence(self.index);
        let (node, mut output) = (&mut world.nodes[self.index], TaskOutput::default());
        match task {
            Task::Fence { request } => {
                let member = self.voter(node, request.attempt, Phase::Gathering)?;
                node.stop();
                let attestation = Box::new(node.attest(member, request)?);
                node.fence = Some(attestation.fence.clone());
                output.entry =
                    Some(RecoveryEntry::Attested { attempt: request.attempt, member, attestation });
            }
            Task::Accept { attempt, choice } => {
                let member = self.voter(node, *attempt, Phase::Chosen)?;
                let fence = node.fence.as_mut().ok_or(RecoveryError::FenceMissing)?;
                *fence = fence.accept(*attempt, choice)?;
                output.entry = Some(RecoveryEntry::Accepted { attempt: *attempt, member });
            }
            Task::Image { attempt, choice } => {
                self.voter(node, *attempt, Phase::Chosen)?;
                if !choice.is_of_snapshot()
                    && node.disk.member.is_none_or(|it| it.last != choice.image_end)
                {
                    return Err("the log is not the one that was chosen".into());
                }
                node.disk.image = Some(choice.lineage.epoch);
                world.take_image(self.index, choice)?;
                let recovery = world.log.state().recovery.as_ref();
                let file = recovery.and_then(|it| it.request.snapshot.as_ref());
                let facts = world.image_facts(self.index, file.map_or("", |it| &it.path).as_ref());
                output.text = serde_json::to_string(&facts)?;
            }
            Task::Stage { attempt, choice, from_host, members, .. } => {
                self.voter(node, *attempt, Phase::Chosen)?;
                let state = self.control.state();
                let recovery = state.recovery.as_ref().unwrap();
                let image = recovery.image.as_ref().unwrap();
                let blueprint = host::blueprint(&state, recovery, choice, image, members);
                if host::machine::claims_prepared(&self.host(), &node.name, choice, &blueprint)
                    && node.disk.prepared.is_some()
                {
                    node.disk.staged = node.disk.prepared.take();
                    world.coverage.insert("prepared data");
                    return Ok(output);
                }
                world.coverage.insert(BUILT_LATE);
                let (epoch, source) = (choice.lineage.epoch, world.index_of(from_host));
                let has_image = |it: usize| {
                    world.can_reach(self.index, it)
                        && world.agents.contains_key(&it)
                        && world.nodes[it].disk.image == Some(epoch)
                };
                if !has_image(self.index) && !has_image(source) {
                    return Err(RecoveryError::ImageMissing.into());
                }
                let disk = &mut world.nodes[self.index].disk;
                (disk.image, disk.staged) = (Some(epoch), Some(blueprint));
            }
            _ => panic!("no schedule should lead to {task:?}"),
        }
        Ok(output)
    }

    /// The node's member ID, if the attempt is in this phase.
    fn voter(&self, node: &Node, attempt: Attempt, phase: Phase) -> Result<MemberId, BoxError> {
        let state = self.control.state();
        let recovery =
            state.recovery.as_ref().filter(|it| it.attempt == attempt && it.phase == phase);
        Ok(recovery
            .ok_or(RecoveryError::AttemptOver)?
            .member_of(&node.name)
            .ok_or(RecoveryError::NotVoter)?)
    }

    fn install(&self, node: &mut Node, choice: &Choice) -> Result<(), BoxError> {
        let (state, epoch) = (self.control.state(), choice.lineage.epoch);
        let lineage = state
            .lineage()
            .filter(|it| it.epoch == epoch)
            .ok_or(RecoveryError::GenerationNotOpen)?;
        let (cluster, member) = lineage.member(&node.name).ok_or(RecoveryError::NotNewMember)?;
        if node.holds(member) {
            return Ok(());
        }
        node.stop();
        let members = lineage.initial_cluster.iter().cloned().collect();
        if node.disk.staged.take().map(|it| (it.lineage.epoch, it.members))
            != Some((epoch, members))
        {
            return Err(RecoveryError::NotStaged { path: "staged".into(), cluster, member }.into());
        }
        node.fence = node.fence.as_ref().map(|fence| fence.open(choice));
        node.record = None;
        node.disk.member = Some(MemberData { epoch, cluster, member, last: FIRST_ENTRY });
        Ok(())
    }
}
