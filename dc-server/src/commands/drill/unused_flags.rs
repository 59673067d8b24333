//! Finds the flags that a form of `causeway drill` does not use. They are not errors, because scripts pass them.

use cli::flags::ParsedArgs;

const REPORT: &[&str] = &["report", "format", "detailed"];
const TOKEN: &[&str] = &["token", "token-file"];
const TLS: &[&str] = &["ca-file", "ca-path", "client-cert", "client-key", "tls-server-name"];
const PROJECTS: &[&str] = &["compose", "project", "dry-run"];
const PROBES: &[&str] = &["probe", "probes", "for", "repeat", "dry-run"];
const FEDERATION: &[&str] =
    &["plan", "seed", "from", "repeat", "containers", "keep", "proxy", "dir", "binary", "plain"];

const REPEATABLE: [&str; 6] = ["against", "compose", "project", "probe", "probes", "check"];

/// Returns a warning for each flag that has no effect.
pub(super) fn warnings(args: &ParsedArgs, is_application: bool) -> Vec<String> {
    let command = args.positional.first().map_or("", String::as_str);
    let has_agents = args.value("against").is_some();
    let faults: &[&str] = if command == "random" { &["seed", "minutes"] } else { &["dc"] };
    let (form, used): (&str, &[&[&str]]) = match command {
        "show" => ("drill show", &[]),
        "clear" => ("drill clear", &[PROJECTS, TOKEN]),
        "practice" => {
            ("a practice", &[&["against", "for", "check", "override"], REPORT, TOKEN, TLS])
        }
        _ if is_application && has_agents => (
            "a drill with -inject",
            &[&["against", "inject", "clear"], faults, PROBES, REPORT, TOKEN, TLS],
        ),
        _ if is_application => {
            ("this drill of a Compose project", &[PROJECTS, faults, PROBES, REPORT, TOKEN])
        }
        "validate" => ("drill validate", &[&["plan", "dc", "proxy"]]),
        _ if has_agents => {
            ("a drill with -against alone", &[&["against", "minutes"], REPORT, TOKEN, TLS])
        }
        _ => ("this drill of a test federation", &[FEDERATION, faults, REPORT]),
    };

    let mut warnings = Vec::new();
    for (flag, value) in &args.flags {
        let last = args.value(flag).unwrap_or_default();
        let warning = if !used.concat().contains(flag) {
            format!("Warning: -{flag} has no effect on {form}.")
        } else if *flag == "format" && args.is_set("dry-run") {
            "Warning: -format has no effect on a dry run.".to_owned()
        } else if value != last && !REPEATABLE.contains(flag) {
            format!("Warning: -{flag} cannot be repeated: only its last value is used.")
        } else {
            continue;
        };
        if !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use cli::flags::{self, ArgumentCount};

    use super::{super::all_flags, *};

    fn warned(line: &str) -> Vec<String> {
        let words = Vec::from_iter(line.split(' ').map(str::to_owned));
        let args =
            flags::parse_interspersed(&all_flags(), ArgumentCount::OneOrTwo, &words).unwrap();
        let warnings = warnings(&args, line.contains("-compose") || line.contains("-inject"));
        warnings.iter().map(|text| text.split(' ').nth(1).unwrap().to_owned()).collect()
    }

    #[test]
    fn flags_without_an_effect_are_named() {
        assert_eq!(warned("flap -for=1m -dc=dc1 -minutes=3"), ["-for", "-minutes"]);
        assert_eq!(warned("random -compose=a -compose=b -dc=dc1 -minutes=3"), ["-dc"]);
        assert_eq!(warned("practice dc2 -for=1m -repeat=2 -check=a -check=b"), ["-repeat"]);
        assert_eq!(warned("flap -dc=dc1 -dc=dc2"), ["-dc"]);
    }

    #[test]
    fn every_flag_has_an_effect_somewhere() {
        let forms =
            ["flap", "random", "flap -compose=a", "flap -against=a -inject=b", "practice dc2"];
        for flag in all_flags() {
            let given = format!("-{}=true", flag.name);
            let is_used =
                |form: &&str| warned(&format!("{given} {form}")).len() <= warned(form).len();
            assert!(
                forms.iter().any(is_used) || ["compose", "against", "inject"].contains(&flag.name),
                "{given}"
            );
        }
    }
}
