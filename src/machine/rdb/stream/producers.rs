//! Encodes and decodes what a stream knows of idempotent producers, in the RDB payloads of Redis 8.

use super::super::Refused;
use super::super::reader::Reader;
use super::super::writer::Writer;
use super::{COUNTED_MAX, Stream, counted, load_id, save_id};
use crate::values::Key;
use crate::values::stream::{Memory, Messages, Producers};

pub(crate) fn load(r: &mut Reader<'_>, stream: &mut Stream) -> Result<(), Refused> {
    let memory = Memory {
        seconds: r.number()?,
        messages: r.number()?,
    };
    let known = (1..=Memory::SECONDS_MAX).contains(&memory.seconds)
        && (1..=Memory::MESSAGES_MAX).contains(&memory.messages);
    if !known {
        return Err(Refused::Format);
    }
    let mut producers = Producers::default();
    producers.set_memory(memory);
    for _ in 0..r.number()? {
        let name = r.element()?;
        let mut messages = Messages::new();
        for _ in 0..r.number()? {
            let message = r.element()?;
            messages.push((Key::from(&message[..]), load_id(r)?));
        }
        producers.restore(&name, messages);
    }
    producers.added = counted(r.number()?)?;
    producers.duplicates = counted(r.number()?)?;
    // Redis writes this for each stream, also for those that have never had such producers.
    if producers != Producers::default() {
        *stream.producers_mut() = producers;
    }
    Ok(())
}

pub(crate) fn save(w: &mut Writer, stream: &Stream) -> Result<(), Refused> {
    let none = Producers::default();
    let producers = stream.producers().unwrap_or(&none);
    w.number(producers.memory().seconds);
    w.number(producers.memory().messages);
    let all = producers.all();
    w.count(all.len());
    for (name, messages) in all {
        w.element(&name)?;
        w.count(messages.len());
        for (message, entry) in messages {
            w.element(&message)?;
            save_id(w, entry);
        }
    }
    w.number(producers.added.min(COUNTED_MAX));
    w.number(producers.duplicates.min(COUNTED_MAX));
    Ok(())
}
