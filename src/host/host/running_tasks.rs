//! Which nodes of this host have an order in hand: one at a time for each.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// The orders in hand.
#[derive(Debug, Default)]
pub(crate) struct OrdersInHand(Mutex<BTreeMap<String, Hand>>);

#[derive(Debug)]
struct Hand {
    order: u64,
    /// Nothing more is done for it; what came of it may not be on record yet.
    is_done: bool,
}

impl OrdersInHand {
    /// Takes an order in hand, unless the node has one.
    pub(crate) fn take(&self, node: &str, order: u64) -> bool {
        let mut orders_in_hand = self.0.lock();
        if orders_in_hand.contains_key(node) {
            return false;
        }
        orders_in_hand.insert(node.to_owned(), Hand { order, is_done: false });
        true
    }

    /// From here on a look at the node tells what came of its order. It must be so before the outcome is on record: who
    /// gave the order looks at once.
    pub(crate) fn done(&self, node: &str) {
        if let Some(hand) = self.0.lock().get_mut(node) {
            hand.is_done = true;
        }
    }

    /// The node's next order may be taken.
    pub(crate) fn free(&self, node: &str) {
        self.0.lock().remove(node);
    }

    /// The nodes for which something is being done, with the order's number.
    pub(crate) fn busy(&self) -> BTreeMap<String, u64> {
        let orders_in_hand = self.0.lock();
        let busy = orders_in_hand.iter().filter(|(_, hand)| !hand.is_done);
        busy.map(|(node, hand)| (node.clone(), hand.order)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_done_is_looked_at_and_the_next_order_waits_for_its_record() {
        let orders_in_hand = OrdersInHand::default();
        assert!(orders_in_hand.take("n1", 7));
        assert_eq!(orders_in_hand.busy(), BTreeMap::from([("n1".to_owned(), 7)]));
        orders_in_hand.done("n1");
        assert!(orders_in_hand.busy().is_empty());
        assert!(!orders_in_hand.take("n1", 8));
        orders_in_hand.free("n1");
        assert!(orders_in_hand.take("n1", 8));
    }
}
