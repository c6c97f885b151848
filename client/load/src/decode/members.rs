//! Assigns union branches to the columns `member0`, `member1`, ... of format version 1.
//!
//! That format named a branch's column by its position, and did not record which type it held. A
//! column keeps receiving values only if the schemas show which branch it holds. Otherwise it keeps
//! its old rows, and the branches get new columns under their names.

use super::{
    columns::{Field, Node, branch_index, field_index},
    number::NumberType,
    shape::{Form, Shape},
};

/// A schema's type at the position of a column.
#[derive(Clone, Copy)]
struct Candidate<'a> {
    shape: &'a Shape,
    /// Whether the schema is one of a complete list of those that may have written the column.
    is_writer: bool,
}

/// The position in a union that a column was named after, if it has no branch yet.
fn position(field: &Field) -> Option<usize> {
    let position = field.name.strip_prefix("member")?.parse().ok();
    position.filter(|_| field.branch.is_none())
}

/// Whether any column may be a union's member without a branch.
pub(super) fn has_unassigned(node: &Node) -> bool {
    match node.primary() {
        Node::Record(fields) => {
            let mut fields = fields.iter();
            fields.any(|field| position(field).is_some() || has_unassigned(&field.node))
        }
        node => node.item().is_some_and(has_unassigned),
    }
}

/// Assigns the branches that `shapes` identify. `is_complete` states that they include every
/// version of the topic's subject.
pub(super) fn assign(columns: &mut Node, shapes: &[&Shape], is_complete: bool) {
    let candidate = |shape| Candidate {
        shape,
        // Format version 1 added all columns of each schema that it read.
        is_writer: is_complete && count_columns(columns, shape).is_some(),
    };
    let candidates: Vec<_> = shapes.iter().copied().map(candidate).collect();
    assign_below(columns, &candidates);
}

/// How many columns format version 1 gave a type, if `node` has all of them.
fn count_columns(node: &Node, shape: &Shape) -> Option<usize> {
    let part = |name: &str, shape: &Shape| match shape.is_null() {
        true => Some(0),
        false => count_columns(node.field(name)?, shape),
    };
    match (node.primary(), &shape.required().form) {
        (Node::Leaf(own), Form::Leaf(leaf)) => {
            let is_plain = |leaf| NumberType::of(leaf).is_some_and(|it| it <= NumberType::Double);
            (own == leaf || is_plain(own) && is_plain(leaf)).then_some(1)
        }
        (Node::List(own), Form::List(item)) => count_columns(own, item),
        (Node::Map(own), Form::Map(item)) => Some(1 + count_columns(own, item)?),
        (_, Form::Record(fields)) => fields.iter().map(|(name, it)| part(name, it)).sum(),
        (_, Form::Union(branches)) => {
            let members = branches.iter().enumerate();
            members
                .map(|(at, it)| part(&format!("member{at}"), it))
                .sum()
        }
        _ => None,
    }
}

fn assign_below(node: &mut Node, candidates: &[Candidate<'_>]) {
    match node.variant_mut(0) {
        Node::List(item) | Node::Map(item) => {
            let items = descend(candidates, |form| match form {
                Form::List(item) | Form::Map(item) => Some(item),
                _ => None,
            });
            assign_below(item, &items);
        }
        Node::Record(fields) => {
            for at in 0..fields.len() {
                if let Some(id) = branch_of(fields, &fields[at], candidates)
                    && branch_index(fields, id).is_none()
                {
                    fields[at].branch = Some(id.to_owned());
                }
                let parts = descend(candidates, |form| match (form, &fields[at].branch) {
                    (Form::Union(branches), Some(id)) => branches.iter().find(|it| *it.id == *id),
                    (Form::Record(parts), None) => {
                        let mut parts = parts.iter();
                        parts
                            .find(|it| field_index(fields, &it.0) == Some(at))
                            .map(|it| &it.1)
                    }
                    _ => None,
                });
                assign_below(&mut fields[at].node, &parts);
            }
        }
        Node::Leaf(_) | Node::Variants(_) => {}
    }
}

fn descend<'a>(
    candidates: &[Candidate<'a>],
    part: impl Fn(&'a Form) -> Option<&'a Shape>,
) -> Vec<Candidate<'a>> {
    let below = |candidate: &Candidate<'a>| {
        let shape = part(&candidate.shape.required().form)?;
        Some(Candidate {
            shape,
            ..*candidate
        })
    };
    candidates.iter().filter_map(below).collect()
}

/// The branch that a member holds, if only one is possible.
fn branch_of<'a>(
    fields: &[Field],
    member: &Field,
    candidates: &[Candidate<'a>],
) -> Option<&'a str> {
    let at = position(member)?;
    let branches = |candidate: &Candidate<'a>| match &candidate.shape.form {
        Form::Union(branches) => branches.as_slice(),
        _ => &[],
    };
    let writers = candidates.iter().filter(|candidate| candidate.is_writer);
    let written = writers.filter_map(|writer| branches(writer).get(at));
    let mut possible: Vec<_> = written.filter(|branch| !branch.is_null()).collect();
    let matches = |field: &Field, branch: &Shape| {
        count_columns(&field.node, branch) == Some(field.node.leaves(1))
    };
    if possible.is_empty() {
        // Without the subject's history, only a structure that is unique identifies a branch.
        let all = candidates.iter().flat_map(branches);
        possible = all.filter(|branch| matches(member, branch)).collect();
        let members = fields.iter().filter(|it| it.name.starts_with("member"));
        let first = possible.first()?;
        if members.filter(|field| matches(field, first)).count() > 1 {
            return None;
        }
    }
    let (first, others) = possible.split_first()?;
    others
        .iter()
        .all(|it| it.id == first.id)
        .then_some(&first.id)
}
