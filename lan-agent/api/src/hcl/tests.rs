//! Tests of parsed values and syntax errors.

use expect_test::{Expect, expect};
use proptest::prelude::*;

use super::*;

fn reads(text: &str, expected: Expect) {
    expected.assert_eq(&parse(text).unwrap().value.to_string());
}

fn fails(text: &str, expected: Expect) {
    expected.assert_eq(&parse(text).unwrap_err().to_string());
}

#[test]
fn keys_may_be_quoted() {
    reads(
        "datacenter = \"dc1\"\n\"node_name\" = \"n\"\nnode-meta.x = true",
        expect![[r#"{"datacenter":"dc1","node_name":"n","node-meta.x":true}"#]],
    );
}

#[test]
fn a_comment_ends_with_every_kind_of_line_end() {
    for end in ["\n", "\r\n", "\r"] {
        let text = ["# first", "a = 1", "// second", "b = 2"].join(end);
        reads(&text, expect![[r#"{"a":1,"b":2}"#]]);
    }
}

#[test]
fn a_block_on_one_line_needs_no_commas() {
    reads(
        "ports { http = 8500 dns = -1, https = 8501 } addresses = { http = \"::\" }",
        expect![[r#"{"ports":{"http":8500,"dns":-1,"https":8501},"addresses":{"http":"::"}}"#]],
    );
}

#[test]
fn repeated_blocks_become_a_list() {
    reads(
        "service { name = \"a\" } service { name = \"b\" } service { name = \"c\" }",
        expect![[r#"{"service":[{"name":"a"},{"name":"b"},{"name":"c"}]}"#]],
    );
}

#[test]
fn blocks_after_an_equals_sign_are_repeated_too() {
    reads(
        "a = { b = 1 } a = { c = 2 } a { d = 3 }",
        expect![[r#"{"a":[{"b":1},{"c":2},{"d":3}]}"#]],
    );
}

#[test]
fn labels_become_nested_objects() {
    reads("a \"b\" c { d = 1 }", expect![[r#"{"a":{"b":{"c":{"d":1}}}}"#]]);
}

#[test]
fn last_value_wins() {
    reads("a = 1\na = [2]", expect![[r#"{"a":[2]}"#]]);
}

#[test]
fn lists_allow_trailing_commas_and_mixed_types() {
    reads(
        "a = [\n  \"x\", # first\n  2, [true,], { b = 1.5 },\n]\nb = []",
        expect![[r#"{"a":["x",2,[true],{"b":1.5}],"b":[]}"#]],
    );
}

#[test]
fn numbers_are_decimal_hexadecimal_octal_or_float() {
    reads(
        "a = 10 b = -1 c = 0x1F d = 0755 e = 1.5 f = 1e3 g = -2.5e-1 h = 0",
        expect![[r#"{"a":10,"b":-1,"c":31,"d":493,"e":1.5,"f":1000.0,"g":-0.25,"h":0}"#]],
    );
}

#[test]
fn strings_support_go_escapes() {
    reads(
        r#"a = "q\" b\\ t\t n\n x\x41 u\u00e9 o\101" b = "${a ? "x" : "y"}""#,
        expect![[r#"{"a":"q\" b\\ t\t n\n xA ué oA","b":"${a ? \"x\" : \"y\"}"}"#]],
    );
}

#[test]
fn heredocs_preserve_lines() {
    reads(
        "a = <<EOF\n  one\n two\nEOF\nb = <<-END\n    one\n      two\n    END\nc = 1",
        expect![[r#"{"a":"  one\n two\n","b":"one\n  two\n","c":1}"#]],
    );
}

#[test]
fn comments_are_ignored() {
    reads("# a\n// b\na /* c\n */ = 1 # d\nb = 2 // e", expect![[r#"{"a":1,"b":2}"#]]);
    reads("", expect!["{}"]);
}

#[test]
fn errors_include_position_and_expected_token() {
    fails("a = ", expect![[r#"1:5: expected a value, found end of input"#]]);
    fails("a = yes", expect![[r#"1:5: expected a value: put a string in double quotes"#]]);
    fails("a = 1\n  b 2", expect![[r#"2:5: expected "=", a label or "{", found 2"#]]);
    fails("ports {\n http = 1", expect![[r#"2:10: expected a key or "}", found end of input"#]]);
    fails("}", expect![[r#"1:1: expected a key, found "}""#]]);
    fails("a = [1 2]", expect![[r#"1:8: expected "," or "]", found 2"#]]);
    fails("a = \"x\nb\"", expect![[r#"1:5: the string is not closed with '"' on its line"#]]);
    fails("a = \"\\q\"", expect![[r#"1:6: \q is not an escape: write \\ for a backslash"#]]);
    fails("a = 12x", expect![[r#"1:5: invalid number: put a string in double quotes"#]]);
    fails("a = \"K\u{fffd}ln\"", expect!["1:7: invalid character: save the file as UTF-8"]);
    fails("a = <<EOF\nK\u{fffd}\nEOF", expect!["2:2: invalid character: save the file as UTF-8"]);
    fails("/* a", expect![[r#"1:1: the comment is not closed with "*/""#]]);
    fails(
        "a = <<EOF\nx",
        expect![[r#"1:5: the heredoc is not closed with EOF on a line of its own"#]],
    );
    fails("a \"b\" = 1", expect![[r#"1:7: expected "{" after a label, found "=""#]]);
    fails(
        "a = 9223372036854775808",
        expect![[r#"1:5: invalid number: put a string in double quotes"#]],
    );
}

#[test]
fn errors_do_not_quote_secrets() {
    for text in ["token = f00d", "token = 12f00d", r#"keys = ["a" "f00d"]"#, r#"keys = ["a" f00d]"#]
    {
        let error = parse(text).unwrap_err().to_string();
        assert!(!error.contains("f00d"), "{error}");
    }
}

#[test]
fn nesting_depth_is_limited() {
    for text in ["a {".repeat(5000), format!("a = {}", "[".repeat(5000)), "a ".repeat(5000)] {
        let error = parse(&text).unwrap_err().to_string();
        assert!(error.ends_with("nested deeper than 64 levels"), "{error}");
    }
}

#[test]
fn positions_of_keys_are_recorded() {
    let places = parse("a = 1\nports {\n  http = 1\n}").unwrap().positions.keys;
    assert_eq!(places["ports.http"], TextPosition { line: 3, column: 3 });
    assert_eq!(places.len(), 3);
}

proptest! {
    #[test]
    fn parsing_never_panics(text in ".{0,200}") {
        let _ = parse(&text);
    }

    #[test]
    fn parsing_hcl_like_text_never_panics(
        text in r#"(([a-z_"${}\[\]=,#<\-/*0-9.x\\ \n]|EOF|<<|true){1,3}){0,60}"#,
    ) {
        let _ = parse(&text);
    }

    #[test]
    fn json_values_round_trip_through_hcl(
        text in "[a-zA-Z0-9 _.:/-]{0,20}", number in any::<i64>().prop_filter("no overflow", |n| *n != i64::MIN), on in any::<bool>(),
    ) {
        let read = parse(&format!("a = {text:?}\nb = {number}\nc = [{on}]")).unwrap().value;
        prop_assert_eq!(read, serde_json::json!({ "a": text, "b": number, "c": [on] }));
    }
}
