//! The verdict on members' hashes.

use proptest::prelude::*;

use super::*;

fn named(answers: &[HashResponse]) -> Answers {
    answers.iter().enumerate().map(|(at, answer)| (format!("n{at}"), answer.clone())).collect()
}

fn hash(compacted: i64, hash: u32) -> HashResponse {
    HashResponse::Hash(Digest { compacted, hash })
}

fn unreachable() -> HashResponse {
    HashResponse::Unavailable(String::new())
}

fn any_answer() -> impl Strategy<Value = HashResponse> {
    prop_oneof![
        6 => (0..2_i64, 0..3_u32).prop_map(|(compacted, value)| hash(compacted, value)),
        1 => Just(HashResponse::Behind),
        1 => Just(unreachable()),
    ]
}

#[test]
fn two_of_three_outvote_the_third_but_two_of_five_are_no_majority() {
    let answers = named(&[hash(0, 1), hash(0, 2), hash(0, 1)]);
    assert_eq!(HashVerdict::of(3, &answers).majority().unwrap().outvoted, ["n1"]);
    assert_eq!(HashVerdict::of(5, &answers), HashVerdict::Disputed);
    assert_eq!(
        HashVerdict::of(3, &named(&[hash(0, 1), hash(0, 2), unreachable()])),
        HashVerdict::Disputed
    );
    assert_eq!(HashVerdict::of(3, &named(&[hash(0, 1), hash(4, 2)])), HashVerdict::Inconclusive);
}

proptest! {
    /// R8. An intact member's hash depends on its compaction only; a faulty minority answers anything, even in collusion.
    #[test]
    fn a_faulty_minority_never_outvotes_an_intact_member(
        intact in prop::collection::vec(prop::option::of(0..2_i64), 1..6),
        faulty in prop::collection::vec(any_answer(), 0..5),
    ) {
        let faulty = &faulty[..faulty.len().min(intact.len())];
        let honest = intact.iter().map(|it| it.map_or_else(unreachable, |compacted| hash(compacted, 0)));
        let answers: Vec<HashResponse> = honest.chain(faulty.iter().cloned()).collect();
        let verdict = HashVerdict::of(answers.len(), &named(&answers));
        if let Some(majority) = verdict.majority() {
            prop_assert_eq!(majority.digest.hash, 0);
            for at in 0..intact.len() {
                let node = format!("n{at}");
                prop_assert!(!majority.outvoted.contains(&node));
            }
        }
        prop_assert!(!faulty.is_empty() || !verdict.has_disagreement());
    }

    #[test]
    fn an_intact_majority_outvotes_exactly_the_comparable_dissenters(
        others in prop::collection::vec(any_answer(), 0..4),
        rotation in 0..7_usize,
    ) {
        let mut answers = vec![hash(1, 0); others.len() + 1];
        answers.extend(others);
        let count = answers.len();
        answers.rotate_left(rotation % count);
        let answers = named(&answers);
        let verdict = HashVerdict::of(count, &answers);
        let majority = verdict.majority().unwrap();
        for (node, answer) in &answers {
            let dissents = [HashResponse::Behind, hash(1, 1), hash(1, 2)].contains(answer);
            prop_assert_eq!(majority.outvoted.contains(node), dissents);
            prop_assert_eq!(majority.agreeing.contains(node), *answer == hash(1, 0));
        }
    }

    #[test]
    fn voters_that_do_not_answer_count_against_a_majority(
        answers in prop::collection::vec(any_answer(), 0..6),
        missing in 0..4_usize,
    ) {
        let voters = answers.len() + missing;
        if let Some(majority) = HashVerdict::of(voters, &named(&answers)).majority() {
            prop_assert!(2 * majority.agreeing.len() > voters);
        }
    }
}
