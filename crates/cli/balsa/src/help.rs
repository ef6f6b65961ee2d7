//! The text of `balsa --help`, which lists the commands by task. clap has headings only for flags.

use clap::Command;

const GROUPS: [(&str, &[&str]); 7] = [
    ("Deploy an application", &["deploy", "app", "apply", "rollout", "image", "import", "start", "volume", "delete"]),
    ("Inspect and debug", &["status", "problems", "get", "describe", "logs", "exec", "top", "ui", "explain", "plan"]),
    ("Set up a host", &["init", "join", "run", "doctor", "master", "worker"]),
    ("Operate the cluster", &["notify", "members", "node", "network", "upgrade", "backup", "recover", "rejoin"]),
    ("Manage access and keys", &["kubeconfig", "token", "revoke", "ca", "encryption"]),
    ("Develop and test", &["dev", "chaos", "hollow"]),
    ("Other commands", &["version", "completion"]),
];
/// The width of the longest name, `completion`.
const NAME_WIDTH: usize = 10;
const LINE_WIDTH: usize = 80;

/// clap's template for the help of `root`.
pub(crate) fn template(root: &Command) -> String {
    let mut text = String::from("{about}\n\n{usage-heading} {usage}\n");
    for (heading, names) in GROUPS {
        text += &format!("\n{heading}:\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            text += &entry(command.get_name(), &command.get_about().map(ToString::to_string).unwrap_or_default());
        }
    }
    text + "\nOptions:\n{options}\n\nRun `balsa COMMAND --help` for a command's flags and examples.\n"
}

fn entry(name: &str, about: &str) -> String {
    let (mut text, mut line) = (String::new(), format!("  {name:NAME_WIDTH$} "));
    for word in about.split(' ') {
        if line.len() + 1 + word.len() > LINE_WIDTH {
            text += &std::mem::replace(&mut line, format!("  {:NAME_WIDTH$} ", ""));
            text.push('\n');
        }
        line += &format!(" {word}");
    }
    text + &line + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_public_command_is_in_one_group_and_deploy_is_first() {
        let mut root = crate::public_command();
        let mut public = Vec::from_iter(root.get_subcommands().map(Command::get_name));
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        public.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, public);
        let help = root.render_help().to_string();
        assert!(help.contains("<COMMAND>\n\nDeploy an application:\n  deploy      Build a Dockerfile"), "{help}");
        assert!(help.lines().all(|line| line.len() <= LINE_WIDTH), "{help}");
    }
}
