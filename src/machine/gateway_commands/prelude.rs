//! The macros that declare the gateway's commands, and the words that declarations use. `mod.rs` explains the fields.

pub(super) use super::{
    CutOff::*, Effect::*, Flag, GatewayCommand, InMulti::*, InScripts::*, Listed::*, Subcommands::*, Tag::*,
    Usage,
};
pub(super) use crate::commands::{AS_REDIS, Category, key_at, keys_anywhere, keys_from};

macro_rules! usage {
    ($name:literal arity: $arity:expr, flags: [$($flag:ident),*], acl: [$($category:ident),*], $($field:ident: $value:expr,)*) => {
        Usage { name: $name, arity: $arity, flags: &[$(Flag::$flag),*], acl: &[$(Category::$category),*], $($field: $value,)* }
    };
}

/// Declares the commands, each by its name, its summary, its handler (`gateway/session/handlers.rs`), the other fields of a
/// [`GatewayCommand`], and those of its [`Usage`].
macro_rules! gateway_commands {
    ($($name:literal $summary:literal {
        handler: $_kind:ident($_handler:ident),
        group: $group:expr, in_multi: $in_multi:expr, in_scripts: $in_scripts:expr, monitored: $monitored:expr,
        subcommands: $subcommands:expr, $($usage:tt)*
    })*) => {
        /// Every command that the gateway answers itself.
        pub static GATEWAY_COMMANDS: &[$crate::gateway_commands::GatewayCommand] = {
            use $crate::gateway_commands::prelude::*;
            &[$(GatewayCommand {
                name: $name, summary: $summary, group: $group, in_multi: $in_multi, in_scripts: $in_scripts, monitored: $monitored,
                subcommands: $subcommands, usage: usage!($name $($usage)*),
            },)*]
        };
    };
}

/// Declares a constant with the subcommands of one command.
macro_rules! subcommands {
    ($all:ident: $($name:literal { $($usage:tt)* })*) => {
        pub(super) const $all: &[$crate::gateway_commands::Usage] = {
            use $crate::gateway_commands::prelude::*;
            &[$(usage!($name $($usage)*),)*]
        };
    };
}
