//! Polls the busiest clients while their page is open.

use std::time::Duration;

use tokio::{sync::watch, time::sleep};

use crate::overview::{
    Collector,
    clients::{ClientTable, fetch},
};

const PAUSE: Duration = Duration::from_secs(5);
const ROWS_MAX: usize = 50;

/// The table, or the text to show instead.
pub(super) type Busiest = Result<ClientTable, String>;

/// Polls until the receiver is dropped.
pub(super) fn follow(collector: Collector) -> watch::Receiver<Busiest> {
    let (sender, receiver) = watch::channel(Err("waiting for the agent".to_owned()));
    tokio::spawn(async move {
        while !sender.is_closed() {
            let busiest = poll(&collector).await;
            sender.send_modify(|shown| *shown = busiest);
            sleep(PAUSE).await;
        }
    });
    receiver
}

async fn poll(collector: &Collector) -> Busiest {
    let agent = collector.agent().ok_or("no agent answers")?;
    let list = fetch(agent).await.map_err(|failure| failure.text)?;
    Ok(ClientTable::new(&list, ROWS_MAX).without_totals())
}
