//! Turns the own policy of a service account into denials of all that it does not allow.
//!
//! MinIO lets a service account do what both its parent and its own policy allow. Here the policies
//! of a user add up. So the user gets the parent's policies, and these denials cut them down.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use auth::Action;
use auth::minio::{Conditions, Statement, Translation, push};
use serde_json::{Value, json};

/// The operator and the key of a condition, and its values.
type Condition = ((String, String), BTreeSet<String>);

/// Maximum number of denials for one action. Each statement with conditions multiplies them.
const DENIALS_MAX: usize = 32;

/// Pairs of operators of which exactly one holds, also if the key is missing.
const OPPOSITES: [(&str, &str); 4] = [
    ("StringEquals", "StringNotEquals"),
    ("StringEqualsIgnoreCase", "StringNotEqualsIgnoreCase"),
    ("StringLike", "StringNotLike"),
    ("IpAddress", "NotIpAddress"),
];
/// The same for one value and a key that every request has.
const OPPOSITE_DATES: [(&str, &str); 2] =
    [("DateLessThan", "DateGreaterThanEquals"), ("DateGreaterThan", "DateLessThanEquals")];

/// The requests that some statements do not allow: those outside of these resources for which all
/// conditions hold.
#[derive(Clone, Default)]
struct Uncovered {
    resources: BTreeSet<String>,
    conditions: Conditions,
}

/// Returns the denials, and a last one for all actions that the policy does not name. Adds what had
/// to be narrowed to the policy's losses.
pub(super) fn denials(own: &mut Translation) -> anyhow::Result<(Vec<Statement>, Value)> {
    let (mut denials, mut grants): (Vec<_>, Vec<_>) =
        own.statements.iter().cloned().partition(|statement| statement.is_denial);
    grants.retain(|grant| {
        let has_opposite = !grant.has_not_resource && opposites(&grant.conditions).is_some();
        if !has_opposite {
            let loss = "a statement with NotResource or such a condition cannot limit a key here";
            own.losses.insert(format!("{loss}, so it allows nothing"));
        }
        has_opposite
    });

    // Actions that the same statements allow share their denials.
    let named: BTreeSet<Action> = grants.iter().flat_map(|grant| grant.actions.clone()).collect();
    let mut by_grants: BTreeMap<Vec<usize>, BTreeSet<Action>> = BTreeMap::new();
    for action in &named {
        let positions = (0..grants.len()).filter(|at| grants[*at].actions.contains(action));
        by_grants.entry(positions.collect()).or_default().insert(*action);
    }

    for (positions, actions) in by_grants {
        let mut uncovered = vec![Uncovered::default()];
        for position in positions {
            uncovered = outside_of(&grants[position], uncovered)?;
        }
        for Uncovered { resources, conditions } in uncovered {
            let has_not_resource = !resources.is_empty();
            let resources = if has_not_resource { resources } else { ["*".to_owned()].into() };
            let actions = actions.clone();
            let denial =
                Statement { is_denial: true, actions, resources, has_not_resource, conditions };
            push(&mut denials, denial);
        }
    }

    let rest = match named.is_empty() {
        true => json!({"Effect": "Deny", "Action": "*", "Resource": "*"}),
        false => {
            let names: Vec<_> = named.iter().map(|action| action.name()).collect();
            json!({"Effect": "Deny", "NotAction": names, "Resource": "*"})
        }
    };
    Ok((denials, rest))
}

/// Returns those of the requests that a further statement does not allow either. That is so if they
/// have another resource, or if one of its conditions fails.
fn outside_of(grant: &Statement, requests: Vec<Uncovered>) -> anyhow::Result<Vec<Uncovered>> {
    let mut outside = Vec::new();
    for request in requests {
        for (place, values) in opposites(&grant.conditions).into_iter().flatten() {
            // Two conditions with a negating operator become one. Others cannot share a statement.
            let mut failing = request.clone();
            let known = failing.conditions.entry(place.clone()).or_default();
            let can_join = known.is_empty() || *known == values || place.0.contains("Not");
            ensure!(can_join, "its policy has too many conditions on {}", place.1);
            known.extend(values);
            outside.push(failing);
        }

        if !grant.resources.contains("*") {
            let resources = request.resources.union(&grant.resources).cloned().collect();
            outside.push(Uncovered { resources, ..request });
        }
    }
    ensure!(outside.len() <= DENIALS_MAX, "its policy has too many statements with conditions");
    Ok(outside)
}

/// Returns for each condition the one that holds exactly if it fails, or `None` if there is none.
fn opposites(conditions: &Conditions) -> Option<Vec<Condition>> {
    let opposite = |((operator, key), values): (&(String, String), &BTreeSet<String>)| {
        let other_of = |pairs: &[(&str, &str)]| {
            let mut both_ways = pairs.iter().flat_map(|&(a, b)| [(a, b), (b, a)]);
            both_ways.find(|(one, _)| one == operator).map(|(_, other)| other.to_owned())
        };
        let only = values.first().filter(|_| values.len() == 1).map(String::as_str);
        let (operator, values) = match (operator.as_str(), key.as_str(), only) {
            // The meaning of an operator for a list of values has no opposite.
            (_, "s3:RequestObjectTagKeys", _) => return None,
            ("Bool", "aws:SecureTransport", Some(value)) | ("Null", _, Some(value)) => {
                (operator.clone(), [(!value.parse::<bool>().ok()?).to_string()].into())
            }
            (_, "aws:CurrentTime", Some(_)) => (other_of(&OPPOSITE_DATES)?, values.clone()),
            _ => (other_of(&OPPOSITES)?, values.clone()),
        };
        Some(((operator, key.clone()), values))
    };
    conditions.iter().map(opposite).collect()
}
