//! The parts of URLs and command lines that may appear in logs and debugging archives.
//!
//! Nobody can tell which argument, path or parameter is a secret, so all of them are left out.

/// Returns the scheme, the host and the port of a URL.
pub fn origin(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else { return "an invalid URL".to_owned() };
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    format!("{scheme}://{}", authority.rsplit('@').next().unwrap_or_default())
}

/// Returns the program of a command line, or the name of the variable that it begins with.
pub fn program(line: &str) -> &str {
    let first_word = line.split_whitespace().next().unwrap_or_default();
    first_word.split('=').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_loses_its_user_its_path_and_its_parameters() {
        for rest in ["a:1/s", "a:1?key=s", "a:1#s", "u:s@a:1", "s@a:1/s@s"] {
            assert_eq!(origin(&format!("https://{rest}")), "https://a:1");
        }
        assert_eq!(origin("a/s"), "an invalid URL");
    }

    #[test]
    fn a_command_line_loses_its_arguments_and_values() {
        assert_eq!(program(" /bin/notify --token s"), "/bin/notify");
        assert_eq!(program("TOKEN='s s' notify"), "TOKEN");
    }
}
