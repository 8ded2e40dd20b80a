//! The regular expressions of `=~`, in the syntax of the `regex` crate, which Redis uses too. The engine's time is at most the product of
//! the lengths of pattern and text, so it can be charged in advance.

use std::collections::BTreeMap;

use regex_automata::nfa::thompson::pikevm::{Cache, PikeVM};
use regex_automata::nfa::thompson::{NFA, WhichCaptures};
use regex_syntax::hir::{Hir, HirKind};

use crate::json::Work;
use quorate_base::limits::JSON_PATTERN_BYTES_MAX;
use quorate_base::{JSON_LIMIT, Reply};

/// The steps to parse a byte of a pattern, which may belong to a large class of Unicode; and to build a state.
const PARSE_STEPS: usize = 256;
const STATE_STEPS: usize = 64;
/// The memory of a compiled pattern.
const COMPILED_BYTES_MAX: usize = 10 << 20;

struct Compiled {
    engine: PikeVM,
    cache: Cache,
    /// How many states can be active at once.
    width: usize,
}

/// The patterns that one selection has used. `None`: it is not valid, and so matches nothing, as in Redis.
#[derive(Default)]
pub(crate) struct Patterns(BTreeMap<Vec<u8>, Option<Compiled>>);

impl Patterns {
    /// Whether the pattern matches a part of the text.
    pub(crate) fn find(&mut self, pattern: &[u8], text: &[u8], work: &mut Work) -> Result<bool, Reply> {
        if !self.0.contains_key(pattern) {
            self.0.insert(pattern.to_vec(), compile(pattern, work)?);
        }
        let Some(Some(compiled)) = self.0.get_mut(pattern) else {
            return Ok(false);
        };
        work.take((text.len() + 1).saturating_mul(1 + compiled.width / 4))?;
        Ok(compiled.engine.is_match(&mut compiled.cache, text))
    }
}

fn compile(pattern: &[u8], work: &mut Work) -> Result<Option<Compiled>, Reply> {
    let too_large = || {
        Reply::err(format!(
            "{JSON_LIMIT} a regular expression may have {JSON_PATTERN_BYTES_MAX} bytes, and {COMPILED_BYTES_MAX} when it is compiled"
        ))
    };
    if pattern.len() > JSON_PATTERN_BYTES_MAX {
        return Err(too_large());
    }
    work.take(pattern.len() * PARSE_STEPS)?;
    let mut parser = regex_syntax::ParserBuilder::new().nest_limit(64).build();
    let Ok(tree) = parser.parse(&String::from_utf8_lossy(pattern)) else {
        return Ok(None);
    };
    let width = width(&tree);
    work.take(width)?;
    let config = NFA::config().nfa_size_limit(Some(COMPILED_BYTES_MAX));
    let mut compiler = NFA::compiler();
    let states = compiler
        .configure(config.which_captures(WhichCaptures::Implicit))
        .build_from_hir(&tree);
    let engine = states.and_then(PikeVM::new_from_nfa).map_err(|_| too_large())?;
    work.take(engine.get_nfa().states().len() * STATE_STEPS)?;
    let cache = engine.create_cache();
    Ok(Some(Compiled { engine, cache, width }))
}

/// The number of characters and classes in a pattern whose repetitions are written out.
fn width(tree: &Hir) -> usize {
    match tree.kind() {
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Repetition(repeated) => {
            let times = repeated.max.unwrap_or(repeated.min).max(1);
            width(&repeated.sub).saturating_mul(times as usize)
        }
        other => other.subs().iter().map(width).fold(1, usize::saturating_add),
    }
}
