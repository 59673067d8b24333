//! Hides the secrets in the commands and URLs that a report names. Reports are passed on, and stored by CI systems.

use regex::Regex;

/// Parts of the names of variables, flags, headers and query parameters whose values are secret.
const SECRET_NAME: &str = r"(?:pass|pwd|secret|token|key|auth|credential|cookie|sig)[\w-]*";

/// A value in quotes, or one word. A variable of the shell stays, because its name is no secret.
const VALUE: &str = r#"(?:"[^"$][^"]*"|'[^']*'|[^\s'"&;$]+)"#;

/// Replaces the user and the password of URLs, and the values of names that suggest a secret.
pub(crate) fn hide(text: &str) -> String {
    let assignment = format!(r#"{SECRET_NAME}(?:=|"?: *(?:bearer +|basic +)?)"#);
    let flag = format!(r"\s(?:--?[\w-]*?{SECRET_NAME}|--user) +");
    // These flags take the passwords of redis-cli, mysql, sshpass, ipmitool and curl. Elsewhere they are harmless.
    let short_flag = r"\s-[apPu] +|\s-p";
    let rules = [
        (format!("((?i:{assignment}|{flag})|{short_flag}){VALUE}"), "${1}***"),
        (r"://[^/?\s]*@".to_owned(), "://"),
    ];
    rules.iter().fold(text.to_owned(), |text, (pattern, replacement)| {
        let pattern = Regex::new(pattern).expect("the patterns are valid");
        pattern.replace_all(&text, *replacement).into_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_hidden_and_the_rest_stays() {
        for (text, shown) in [
            ("https://ann:pw@shop/?page=2&api_key=k1&a=b", "https://shop/?page=2&api_key=***&a=b"),
            ("PGPASSWORD='a b' psql -c 'select 1'", "PGPASSWORD=*** psql -c 'select 1'"),
            (
                "curl -H 'Authorization: Bearer abc' -u ann:pw x",
                "curl -H 'Authorization: Bearer ***' -u *** x",
            ),
            ("stop --api-token abc dc2; echo done", "stop --api-token *** dc2; echo done"),
            ("./lose-keydb.sh -token=\"$TOKEN\" dc2", "./lose-keydb.sh -token=\"$TOKEN\" dc2"),
            (
                "ipmitool -U admin -P pw off; mysql -ppw",
                "ipmitool -U admin -P *** off; mysql -p***",
            ),
            (r#"curl -d '{"password":"pw"}' x"#, r#"curl -d '{"password":***}' x"#),
        ] {
            assert_eq!(hide(text), shown);
        }
    }
}
