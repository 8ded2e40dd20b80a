//! The result of a failed check: the anomalies of a history with their names and explanations.

use std::error::Error;
use std::fmt;

/// Maximum number of anomalies of each kind that are explained: a broken store tends to produce the same one thousands of times.
const TOLD_PER_KIND: usize = 4;

/// The kind of an anomaly, named as by Adya (1999) and in Elle, except for those of pipelines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// A transaction's read contradicts its own earlier appends or reads.
    Internal,
    /// A list contains an element twice.
    DuplicateElement,
    /// A list contains an element that no transaction appended.
    UnwrittenElement,
    /// Two lists of a key of which neither is a prefix of the other; or a list with a transaction's elements in another order than it
    /// appended them.
    IncompatibleOrders,
    /// G1a: a list contains an element of an aborted transaction.
    AbortedRead,
    /// G1b: a read shows only the first of several elements that a transaction appended to the key.
    IntermediateRead,
    /// No list contains an element that a committed transaction appended, although the key was read later.
    LostAppend,
    /// A write took effect although an earlier transaction of its pipeline was aborted.
    Gap,
    /// A cycle with connection order: a transaction took effect before an earlier one of its pipeline, or without it.
    Overtaking,
    /// Each transaction in the cycle comes before the next one, so none can be the first.
    Cycle {
        cycle: Cycle,
        /// True if the cycle contains real-time edges. If false, the history isn't even serializable.
        real_time: bool,
    },
}

/// The kind of a cycle by its edges, the worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Cycle {
    /// Only ww edges (write cycle).
    G0,
    /// ww and wr edges (circular information flow).
    G1c,
    /// Exactly one rw edge, a read that misses a later append: read skew or lost update; with real time, a stale read.
    GSingle,
    /// Several rw edges, such as write skew.
    G2,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Kind::Internal => "internal inconsistency",
            Kind::DuplicateElement => "duplicate element",
            Kind::UnwrittenElement => "unwritten element",
            Kind::IncompatibleOrders => "incompatible orders",
            Kind::AbortedRead => "G1a (aborted read)",
            Kind::IntermediateRead => "G1b (intermediate read)",
            Kind::LostAppend => "lost append",
            Kind::Gap => "gap in a pipeline",
            Kind::Overtaking => "overtaking in a pipeline",
            Kind::Cycle { cycle, real_time } => {
                let name = match cycle {
                    Cycle::G0 => "G0 (write cycle)",
                    Cycle::G1c => "G1c (circular information flow)",
                    Cycle::GSingle => "G-single (single anti-dependency cycle)",
                    Cycle::G2 => "G2 (anti-dependency cycle)",
                };
                let with = if *real_time { " with real time" } else { "" };
                return write!(f, "{name}{with}");
            }
        };
        f.write_str(text)
    }
}

/// One anomaly with its explanation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Anomaly {
    pub kind: Kind,
    /// The transactions involved, as indices into the history; for a cycle, in its order.
    pub txns: Vec<usize>,
    /// The explanation, one sentence per step.
    pub steps: Vec<String>,
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:", self.kind)?;
        for step in &self.steps {
            write!(f, "\n  {step}")?;
        }
        Ok(())
    }
}

/// The reasons why a history is not strictly serializable; at least one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Violations {
    /// A few anomalies of each kind that was found.
    pub anomalies: Vec<Anomaly>,
    /// Number of further anomalies that were found.
    pub untold: usize,
}

impl Violations {
    pub(super) fn push(&mut self, anomaly: impl FnOnce() -> Anomaly, kind: Kind) {
        let told = self.anomalies.iter().filter(|told| told.kind == kind).count();
        if told < TOLD_PER_KIND {
            self.anomalies.push(anomaly());
        } else {
            self.untold += 1;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.anomalies.is_empty()
    }

    /// True if an anomaly of this kind was found.
    pub fn has(&self, kind: Kind) -> bool {
        self.anomalies.iter().any(|anomaly| anomaly.kind == kind)
    }
}

impl fmt::Display for Violations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let found = self.anomalies.len() + self.untold;
        write!(f, "not strictly serializable, {found} anomaly(ies) found:")?;
        for (number, anomaly) in (1..).zip(&self.anomalies) {
            write!(f, "\n{number}. {anomaly}")?;
        }
        if self.untold > 0 {
            write!(f, "\nand {} more of these kinds", self.untold)?;
        }
        Ok(())
    }
}

impl Error for Violations {}
