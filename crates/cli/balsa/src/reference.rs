//! Generates docs/reference/commands.md from the help texts, and kinds.md from the registry. `UPDATE_EXPECT=1` rewrites them.

use clap::{Arg, Command, CommandFactory};
use std::fmt::Write;

const INTRODUCTION: &str = "\
# Commands

This page is generated from the help of `balsa`. Run `balsa COMMAND --help` for the same text.
";

/// The flags that most commands share are described once.
const CONNECTION: [&str; 2] = ["kubeconfig", "dir"];

fn row(argument: &Arg) -> String {
    let id = argument.get_id().as_str().to_uppercase();
    let value = argument.get_value_names().and_then(|names| names.first()).map_or(id, ToString::to_string);
    let flags =
        [argument.get_short().map(|short| format!("-{short}")), argument.get_long().map(|long| format!("--{long}"))];
    let mut name = flags.into_iter().flatten().collect::<Vec<_>>().join(", ");
    let mut text = argument.get_long_help().or(argument.get_help()).map(ToString::to_string).unwrap_or_default();
    text = text.trim_end_matches('.').to_string() + ".";
    if argument.get_action().takes_values() {
        name = format!("{name} {value}");
        let choices: Vec<String> =
            argument.get_possible_values().iter().map(|one| format!("`{}`", one.get_name())).collect();
        if !choices.is_empty() {
            write!(text, " One of {}.", choices.join(", ")).unwrap();
        }
        if let Some(default) = argument.get_default_values().first().filter(|default| !default.is_empty()) {
            write!(text, " Default: `{}`.", default.display()).unwrap();
        }
    }
    if let Some(variable) = argument.get_env() {
        write!(text, " Environment variable: `{}`.", variable.display()).unwrap();
    }
    format!("| `{}` | {} |\n", name.trim(), text.replace('\n', " ").replace('|', "\\|"))
}

fn table<'a>(arguments: impl Iterator<Item = &'a Arg>) -> String {
    let rows: String = arguments.map(row).collect();
    if rows.is_empty() { rows } else { format!("\n| Argument | Description |\n|---|---|\n{rows}") }
}

fn is_connection(argument: &Arg) -> bool {
    CONNECTION.contains(&argument.get_id().as_str())
}

fn describe(command: &Command, path: &str, page: &mut String) {
    let about = command.get_long_about().or(command.get_about()).map(ToString::to_string).unwrap_or_default();
    let level = "#".repeat(path.split(' ').count());
    write!(page, "\n{level} {path}\n\n{}.\n", about.trim_end_matches('.')).unwrap();
    let connects = command.get_arguments().any(|argument| argument.get_id() == "kubeconfig");
    let is_shown = |argument: &&Arg| !(argument.is_hide_set() || (connects && is_connection(argument)));
    page.push_str(&table(command.get_arguments().filter(is_shown)));
    if connects {
        page.push_str("\nIt also accepts the [connection flags](#connection-flags).\n");
    }
    if let Some(examples) = command.get_after_help().filter(|_| !command.has_subcommands()) {
        let lines: Vec<String> = examples.to_string().lines().skip(1).map(|line| line.trim().into()).collect();
        write!(page, "\n```sh\n{}\n```\n", lines.join("\n")).unwrap();
    }
    for child in command.get_subcommands().filter(|child| !child.is_hide_set()) {
        describe(child, &format!("{path} {}", child.get_name()), page);
    }
}

#[test]
fn the_page_describes_every_command() {
    let root = crate::Cli::command();
    let shared = table(root.find_subcommand("get").unwrap().get_arguments().filter(|argument| is_connection(argument)));
    let mut page = format!("{INTRODUCTION}\n## Connection flags\n{shared}");
    for command in root.get_subcommands().filter(|command| !command.is_hide_set()) {
        describe(command, &format!("balsa {}", command.get_name()), &mut page);
    }
    expect_test::expect_file!["../../../../docs/reference/commands.md"].assert_eq(&page);
}

#[test]
fn the_page_of_kinds_lists_every_served_kind() {
    let mut page = String::from(
        "# Served kinds\n\nThis page is generated from the registry of kinds. CustomResourceDefinitions add further ones.\n\n\
         | API version | Kind | Resource | Scope | Notes |\n|---|---|---|---|---|\n",
    );
    let mut all = Vec::from_iter(objects::registry::served());
    all.sort_by_key(|served| (served.group, served.version, served.kind.kind));
    for objects::registry::Served { kind, group, version, .. } in all {
        let version = objects::registry::api_version(group, version);
        let scope = if kind.namespaced { "Namespace" } else { "Cluster" };
        let notes = [(kind.read_only.is_some(), "Read-only"), (kind.create_only, "Not stored")];
        let note = notes.into_iter().find(|(applies, _)| *applies).map_or("", |(_, note)| note);
        writeln!(page, "| `{version}` | {} | `{}` | {scope} | {note} |", kind.kind, kind.plural,).unwrap();
    }
    expect_test::expect_file!["../../../../docs/reference/kinds.md"].assert_eq(&page);
}
