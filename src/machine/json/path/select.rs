//! Evaluates a path, one step after another. Only nested filters recurse.

use std::cmp::Ordering;

use smallvec::SmallVec;

use super::pattern::Patterns;
use super::{Comparison, Filter, Path, Step, Term};
use crate::json::{Element, Type, Work};
use quorate_base::Reply;

/// The steps for keeping a selected value. They limit the memory of a selection.
const KEEP_STEPS: usize = 8;

pub(crate) type Selected<'a> = SmallVec<Element<'a>, 1>;

impl Path {
    /// The values that the path selects, in Redis's order.
    pub(crate) fn select<'a>(&'a self, root: Element<'a>, work: &mut Work) -> Result<Selected<'a>, Reply> {
        Selection::new(root, work).follow(&self.steps, root)
    }

    /// The value in which the last step selects, for a path with [`Path::last`].
    pub(crate) fn parent<'a>(
        &'a self,
        root: Element<'a>,
        work: &mut Work,
    ) -> Result<Option<Element<'a>>, Reply> {
        let steps = &self.steps[..self.steps.len().saturating_sub(1)];
        Ok(Selection::new(root, work).follow(steps, root)?.pop())
    }
}

/// Where an index lies in an array. As in Redis, one before the beginning means the first member.
fn position(index: i64, array: &Element<'_>) -> usize {
    let distance = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
    if index < 0 {
        array.len().saturating_sub(distance)
    } else {
        distance
    }
}

struct Selection<'a, 'w> {
    root: Element<'a>,
    work: &'w mut Work,
    patterns: Patterns,
}

impl<'a, 'w> Selection<'a, 'w> {
    fn new(root: Element<'a>, work: &'w mut Work) -> Selection<'a, 'w> {
        let patterns = Patterns::default();
        Selection { root, work, patterns }
    }

    fn follow(&mut self, steps: &'a [Step], from: Element<'a>) -> Result<Selected<'a>, Reply> {
        let mut selected: Selected<'a> = SmallVec::from([from]);
        for step in steps {
            if selected.is_empty() {
                break;
            }
            for parent in std::mem::take(&mut selected) {
                if parent.has_members() {
                    self.step(step, parent, &mut selected)?;
                }
            }
        }
        Ok(selected)
    }

    fn keep(&mut self, found: Option<Element<'a>>, selected: &mut Selected<'a>) -> Result<(), Reply> {
        let Some(element) = found else { return Ok(()) };
        selected.push(element);
        self.work.visit(&element)?;
        self.work.take(KEEP_STEPS)
    }

    fn step(
        &mut self,
        step: &'a Step,
        parent: Element<'a>,
        selected: &mut Selected<'a>,
    ) -> Result<(), Reply> {
        match (step, parent.kind()) {
            (Step::Keys(keys), Type::Object) => keys.iter().try_for_each(|key| {
                self.work.visit(&parent)?;
                self.work.take(key.len() / 64)?;
                self.keep(parent.get(key), selected)
            }),
            (Step::Indexes(indexes), Type::Array) => indexes.iter().try_for_each(|index| {
                self.work.visit(&parent)?;
                self.keep(parent.nth(position(*index, &parent)), selected)
            }),
            (&Step::Slice(start, end, step), Type::Array) => {
                self.work.visit(&parent)?;
                let (start, end) = (position(start, &parent), position(end, &parent));
                let members = parent.members_from(start).take(end.saturating_sub(start));
                members.enumerate().try_for_each(|(at, member)| match at % step {
                    0 => self.keep(Some(member), selected),
                    _ => self.work.visit(&member),
                })
            }
            (Step::All, _) => parent
                .members()
                .try_for_each(|member| self.keep(Some(member), selected)),
            (Step::Descendants, _) => self.descend(parent, selected),
            (Step::Filter(filter), _) => parent.members().try_for_each(|member| {
                self.work.visit(&member)?;
                let holds = self.holds(filter, member)?;
                self.keep(holds.then_some(member), selected)
            }),
            _ => Ok(()),
        }
    }

    /// Leaves out values without members, in which the next step would select nothing.
    fn descend(&mut self, element: Element<'a>, selected: &mut Selected<'a>) -> Result<(), Reply> {
        if !element.has_members() {
            return self.work.visit(&element);
        }
        self.keep(Some(element), selected)?;
        element
            .members()
            .try_for_each(|member| self.descend(member, selected))
    }

    fn holds(&mut self, filter: &'a Filter, current: Element<'a>) -> Result<bool, Reply> {
        match filter {
            Filter::Any(parts) | Filter::All(parts) => {
                let decisive = matches!(filter, Filter::Any(_));
                for part in parts {
                    if self.holds(part, current)? == decisive {
                        return Ok(decisive);
                    }
                }
                Ok(!decisive)
            }
            Filter::Exists(term) => Ok(!self.values(term, current)?.is_empty()),
            Filter::Compare(left, comparison, right) => {
                let (left, right) = (self.values(left, current)?, self.values(right, current)?);
                // One pair suffices, and `!=` means that no pair is equal.
                let is_negated = *comparison == Comparison::Unequal;
                for (one, other) in left
                    .iter()
                    .flat_map(|one| right.iter().map(move |other| (one, other)))
                {
                    if self.compare(one, *comparison, other)? {
                        return Ok(!is_negated);
                    }
                }
                Ok(is_negated)
            }
        }
    }

    fn values(&mut self, term: &'a Term, current: Element<'a>) -> Result<Selected<'a>, Reply> {
        self.work.take(KEEP_STEPS)?;
        match term {
            Term::Current(steps) => self.follow(steps, current),
            Term::Root(steps) => self.follow(steps, self.root),
            Term::Literal(literal) => Ok(SmallVec::from([literal.root()])),
        }
    }

    fn compare(
        &mut self,
        one: &Element<'_>,
        comparison: Comparison,
        other: &Element<'_>,
    ) -> Result<bool, Reply> {
        self.work.visit(one)?;
        self.work.visit(other)?;
        let wanted = match comparison {
            Comparison::Equal | Comparison::Unequal => {
                return one.equals(other, |a, b| a.compare(b) == Some(Ordering::Equal), self.work);
            }
            Comparison::Matches => {
                let strings = one.string().zip(other.string());
                return strings.map_or(Ok(false), |(text, pattern)| {
                    self.patterns.find(&pattern, &text, self.work)
                });
            }
            Comparison::Less => Ordering::is_lt,
            Comparison::LessOrEqual => Ordering::is_le,
            Comparison::Greater => Ordering::is_gt,
            Comparison::GreaterOrEqual => Ordering::is_ge,
        };
        let order = match (one.kind(), other.kind()) {
            (Type::Number, Type::Number) => one.number().zip(other.number()).and_then(|(a, b)| a.compare(b)),
            (Type::String, Type::String) => Some(one.string().cmp(&other.string())),
            (Type::Boolean, Type::Boolean) | (Type::Null, Type::Null) => {
                Some(one.boolean().cmp(&other.boolean()))
            }
            _ => None,
        };
        Ok(order.is_some_and(wanted))
    }
}
