//! Tests of positional arguments and help.

use super::*;

#[test]
fn extra_arguments_are_rejected_by_every_command() {
    for command in
        start(&[]).all_commands().filter(|command| command.arguments != ArgumentCount::Any)
    {
        let arguments: &[&str] = match command.name {
            "topology" => &["validate", "three-dc", "extra"],
            "drill" => &["show", "flap", "extra"],
            _ => match command.arguments {
                ArgumentCount::None | ArgumentCount::Any => &["extra"],
                ArgumentCount::One => &["one", "extra"],
                ArgumentCount::OneOrTwo | ArgumentCount::Two => &["one", "two", "extra"],
            },
        };
        let args: Vec<&str> = command.name.split(' ').chain(arguments.iter().copied()).collect();
        let output = run_cli(&args, &[("CONSUL_HTTP_ADDR", "127.0.0.1:1")], "");
        assert_eq!((output.code, &*output.out), (1, ""), "{args:?}");
        assert!(output.err.contains("unexpected \"extra\""), "{args:?}: {}", output.err);
    }
    for args in [
        &["drill", "all", "extra"][..],
        &["drill", "compare", "a", "b", "extra"],
        &["-version", "extra"],
    ] {
        let output = run_cli(args, &[], "");
        assert!(
            output.code == 1 && output.err.contains("unexpected \"extra\""),
            "{args:?}: {}",
            output.err
        );
    }
}

#[test]
fn detached_boolean_values_are_rejected() {
    for (args, expected) in [
        (&["agent", "-dev", "true", "-datacenter=prod"][..], "write -dev=true, or -dev alone"),
        (&["join", "-wan", "true", "10.0.0.1"], "write -wan=true, or -wan alone"),
        (&["kv", "get", "-recurse", "false", "a"], "write -recurse=false"),
        (&["drill", "flap", "-keep", "true"], "write -keep=true, or -keep alone"),
    ] {
        let output = run_cli(args, &[("CONSUL_HTTP_ADDR", "127.0.0.1:1")], "");
        assert!(output.code == 1 && output.err.contains(expected), "{args:?}: {}", output.err);
    }
}

#[test]
fn help_may_precede_a_command() {
    let after = run_cli(&["kv", "get", "-help"], &[], "");
    let before = run_cli(&["help", "kv", "get"], &[], "");
    assert_eq!((before.code, before.out), (0, after.out));
    let group = run_cli(&["help", "operator", "raft"], &[], "");
    assert_eq!((group.code, group.err.as_str()), (0, ""));
    assert!(group.out.contains("list-peers"), "{}", group.out);
}

#[test]
fn unknown_subcommands_are_named() {
    assert_output(
        &["kv", "expotr", "a"],
        expect![[r#"
        ! causeway kv has no subcommand "expotr", did you mean export?
        ! 
        ! Run "causeway kv -help" for a list of subcommands.
        = 1"#]],
    );
    for (args, expected) in [
        (&["help", "kv", "lock"][..], "causeway kv has no subcommand \"lock\"\n"),
        (&["peering", "establish"], "causeway has no command \"peering\": join the servers"),
        (&["operator", "area"], "causeway operator has no subcommand \"area\""),
    ] {
        let output = run_cli(args, &[], "");
        assert!(output.err.starts_with(expected), "{args:?}: {}", output.err);
        assert_eq!(output.err.lines().count(), 3, "{args:?}");
    }
}

#[test]
fn unknown_commands_exit_with_127() {
    assert_output(
        &["memebrs"],
        expect![[r#"
        ! causeway has no command "memebrs", did you mean members?
        ! 
        ! Run "causeway -help" for a list of commands.
        = 127"#]],
    );
    assert_output(
        &["-server"],
        expect![[r#"
        ! causeway has no command "-server": options follow the command, as in "causeway agent -server"
        ! 
        ! Run "causeway -help" for a list of commands.
        = 127"#]],
    );
    assert_eq!(run_cli(&[], &[], "").code, 127);
}

#[test]
fn help_fits_a_terminal() {
    for command in
        start(&[]).all_commands().filter(|it| matches!(it.run, CommandRunner::OneShot(_)))
    {
        for line in help::command(command, "causeway").lines() {
            assert!(line.chars().count() <= 90, "{}: {line}", command.name);
            assert_eq!(line, line.trim_end(), "{}", command.name);
        }
    }
}

#[test]
fn words_are_completed_from_the_help_texts() {
    for (line, expected) in [
        ("causeway k", "keygen keyring kv"),
        ("causeway kv ", "delete export get import put"),
        ("causeway operator raft li", "list-peers"),
        ("causeway kv get -s", "-separator -stale"),
        ("causeway kv get -recurse -b", "-base64"),
        ("causeway kv get ", ""),
        ("causeway kv unknown ", ""),
        ("causeway topology ", "down render show up validate wait"),
        ("causeway topology show ", ""),
        ("causeway topology show plan.toml -", "-format -svg"),
        ("causeway drill split-w", "split-wan"),
        ("causeway agent -de", "-default-intention-policy -default-query-time -dev"),
    ] {
        let output = run_cli(&[], &[("COMP_LINE", line)], "");
        assert_eq!(output.out.lines().collect::<Vec<_>>().join(" "), expected, "{line:?}");
    }
}
