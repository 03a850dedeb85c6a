//! Converts members' data for a switch between stock etcd and `etcd-node`. After a failure, a member
//! that was healthy gets its previous format and configuration back. An interrupted step is not
//! resumed: the data has one format or the other, and the next plan continues from that.

use base::ErrorChain;
use control::Task;
use host::StopOutcome;
use plan::{NodeObservation, Process};
use spec::Launch;

use super::{Failure, launch_of};
use crate::{
    execute::{Step, error::StepError},
    hosts,
};

impl Step<'_> {
    /// Stops a node, converts its data, starts it, waits until it is healthy and monitors it for
    /// `soak_ms`.
    pub(crate) async fn convert(
        &self,
        node: &str,
        soak_ms: Option<u64>,
    ) -> Result<String, StepError> {
        let epoch = self.conversion_epoch()?;
        let before = self.observe_node(node).await.as_ref().and_then(way_back);
        let stopped = self.run_task(node, Task::Stop { for_good: false }).await?;
        let forward = async {
            let converted = self.convert_data(node, epoch, None).await?;
            // The conversion may have outlasted the request, and the node must not stay down.
            let healthy = self.late().come_up(node, None, None, soak_ms).await?;
            Ok::<_, Failure>(format!("{converted}; {healthy}"))
        };
        match Box::pin(forward).await {
            Ok(reported) => Ok(StopOutcome::decode(&stopped).annotate(reported)),
            Err(Failure::Cut(reason)) => Err(reason),
            Err(Failure::Node(failure)) => {
                let nodes: Vec<_> = before.map(|it| (node.to_owned(), it)).into_iter().collect();
                Err(Box::pin(self.convert_back(&nodes, epoch, failure)).await)
            }
        }
    }

    /// Stops all these nodes, then converts their data. Later steps start them.
    pub(crate) async fn convert_stopped(&self, nodes: &[String]) -> Result<String, StepError> {
        let epoch = self.conversion_epoch()?;
        let observation = hosts::observe(self.cluster, self.spec).await;
        let before: Vec<(String, Launch)> = nodes
            .iter()
            .filter_map(|node| Some((node.clone(), observation.node(node).and_then(way_back)?)))
            .collect();
        match Box::pin(self.stop_and_convert(nodes, epoch)).await {
            Ok(reported) => Ok(reported.join("; ")),
            Err(Failure::Cut(reason)) => Err(reason),
            Err(Failure::Node(failure)) => {
                Err(Box::pin(self.convert_back(&before, epoch, failure)).await)
            }
        }
    }

    async fn stop_and_convert(&self, nodes: &[String], epoch: u64) -> Result<Vec<String>, Failure> {
        for node in nodes {
            if let Err(error) = self.run_task(node, Task::Stop { for_good: false }).await {
                return Err(self.classify(node, error.into()).await);
            }
        }
        let converted: Vec<_> = nodes.iter().map(|it| self.convert_data(it, epoch, None)).collect();
        futures::future::join_all(converted).await.into_iter().collect()
    }

    /// The generation for which conversions are ordered (R3).
    fn conversion_epoch(&self) -> Result<u64, StepError> {
        let state = self.cluster.control.state();
        Ok(state.lineage().ok_or(StepError::NotBootstrapped)?.epoch.get())
    }

    /// Gives the node's data the format of `launch`, or else of the spec's binary.
    async fn convert_data(
        &self,
        node: &str,
        epoch: u64,
        launch: Option<Launch>,
    ) -> Result<String, Failure> {
        self.progress.waiting(format!("converting the data of {node}"));
        match self.run_task(node, Task::Convert { epoch, launch }).await {
            Ok(reported) => Ok(reported),
            Err(error) => Err(self.classify(node, error.into()).await),
        }
    }

    /// Returns the nodes to their previous formats and configurations, and returns the step's error.
    async fn convert_back(
        &self,
        nodes: &[(String, Launch)],
        epoch: u64,
        failure: StepError,
    ) -> StepError {
        let failure = ErrorChain(&failure).to_string();
        let Some((first, _)) = nodes.first() else { return StepError::NotConverted { failure } };
        let names: Vec<String> = nodes.iter().map(|(node, _)| node.clone()).collect();
        let observation = hosts::observe(self.cluster, self.spec).await;
        let (own, others): (Vec<_>, Vec<_>) =
            observation.nodes.iter().partition(|observed| names.contains(&observed.name));
        // R5: do not stop a node that has become healthy while another one is unhealthy.
        if own.iter().any(|it| it.is_healthy()) && !others.iter().all(|it| it.is_healthy()) {
            return StepError::NotConverted { failure };
        }
        let listed = names.join(", ");
        self.progress.note(format!("{failure}; returning {listed} to the previous binary")).await;
        let mut back = Ok(());
        // A node that cannot return must not keep the others down.
        for (node, before) in nodes {
            back = back.and(self.start_as_before(node, epoch, before).await);
        }
        if back.is_ok() {
            let healthy = self.late().await_healthy(&names, &|| self.should_leave()).await;
            back = healthy.map(drop).map_err(Failure::Cut);
        }
        if let Err(error) = back {
            let failure = ErrorChain(&error.in_rollback(failure)).to_string();
            return StepError::NotConverted { failure };
        }
        let error = StepError::ConversionRolledBack { failure, nodes: listed.clone() };
        let reason = format!("convert {listed}: {error}");
        self.record_rollback(first, reason).await.err().map_or(error, StepError::Commit)
    }

    async fn start_as_before(
        &self,
        node: &str,
        epoch: u64,
        before: &Launch,
    ) -> Result<(), Failure> {
        self.convert_data(node, epoch, Some(before.clone())).await?;
        self.start(node, None, Some(before.clone())).await.map(drop).map_err(Failure::Cut)
    }
}

/// The configuration to return to: that of a healthy process whose binary still exists.
fn way_back(observed: &NodeObservation) -> Option<Launch> {
    let is_replaced =
        matches!(observed.process.known(), Some(Process::Running(run)) if run.is_binary_replaced);
    launch_of(observed).filter(|_| observed.is_healthy() && !is_replaced)
}
