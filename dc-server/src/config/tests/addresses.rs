//! Addresses to bind, to advertise and to join.

use super::*;

#[test]
fn addresses_may_be_templates() {
    let agent = agent(
        &["-data-dir=/d", "-bind={{ GetPrivateIP }}"],
        r#"client_addr = "127.0.0.1 {{ GetInterfaceIP \"eth0\" }}"
           retry_join = ["a", "{{ GetInterfaceIP \"wlan0\" }}", "{{ GetPrivateIPs }}"]
           tagged_addresses { public = "{{ GetPrivateIP }}" }"#,
    );
    assert_eq!(agent.addresses.lan.bind, addr("10.9.8.7:8301"));
    assert_eq!(agent.addresses.dns, [addr("127.0.0.1:8600"), addr("10.9.8.7:8600")]);
    assert_eq!(agent.join.retry, ["a", "10.9.8.7"]);
    assert_eq!(agent.tagged_addresses["public"], "10.9.8.7");
}

#[test]
fn addresses_to_join_have_the_port_of_the_local_pool() {
    let body = r#"ports { serf_lan = 9301 serf_wan = 9302 }
        retry_join = ["10.0.0.1", "::1", "[::2]", "a.example", "b:8301", "[::3]:1"]
        retry_join_wan = ["c"]"#;
    let agent = agent(&["-dev"], body);
    assert_eq!(
        agent.join.retry,
        ["10.0.0.1:9301", "[::1]:9301", "[::2]:9301", "a.example:9301", "b:8301", "[::3]:1"]
    );
    assert_eq!(agent.join_wan.retry, ["c:9302"]);
}

#[test]
fn invalid_addresses_and_names_are_rejected() {
    fails(&["-dev"], "bind_addr = \"\"", expect!["bind_addr cannot be empty"]);
    fails(
        &["-dev"],
        "bind_addr = \"{{ GetPrivateIP | first }}\"",
        expect![[
            r#"a.hcl:1:1: bind_addr: expected a template that yields an address (unknown function first: use one of GetAllInterfaces, GetDefaultInterfaces, GetPrivateInterfaces, GetPublicInterfaces, GetPrivateIP, GetPrivateIPs, GetPublicIP, GetPublicIPs, GetInterfaceIP, GetInterfaceIPs, include, exclude, sort, unique, limit, offset, math, attr, join), found "{{ GetPrivateIP | first }}""#
        ]],
    );
    fails(
        &["-dev"],
        "advertise_addr = \"{{ GetInterfaceIP `wlan0` }}\"",
        expect![[
            r#"a.hcl:1:1: advertise_addr: expected a template that yields an address (no interface of this machine matches), found "{{ GetInterfaceIP `wlan0` }}""#
        ]],
    );
    fails(
        &["-dev"],
        "client_addr = \"127.0.0.1 foo\"",
        expect![[r#"a.hcl:1:1: client_addr: expected an IP address, found "foo""#]],
    );
    fails(
        &["-dev", "-datacenter", "a b"],
        "",
        expect![[
            r#"-datacenter: datacenter: expected a name (datacenter name "a b" can't hold ' ': use letters, digits, dashes and underscores), found "a b""#
        ]],
    );
}

#[test]
fn client_addresses_accept_lists_and_unix_sockets() {
    let body = "client_addr = \"127.0.0.1 [::1]\" addresses { http = \"unix:///run/c.sock 10.0.0.1\" dns = \"127.0.0.2\" }";
    let addresses = agent(&["-dev"], body).addresses;
    let http: Vec<_> = addresses.http.iter().map(ToString::to_string).collect();
    assert_eq!(http, ["unix:///run/c.sock", "10.0.0.1:8500"]);
    assert_eq!(addresses.dns, [addr("127.0.0.2:8600")]);
}

#[test]
fn ports_below_one_disable_listeners() {
    let addresses = agent(&["-dev"], "ports { http = -1 dns = 0 serf_wan = -1 }").addresses;
    assert_eq!((addresses.http.len(), addresses.dns.len(), addresses.wan), (0, 0, None));
}

#[test]
fn wan_has_separate_addresses() {
    let body = "bind_addr = \"0.0.0.0\" serf_wan = \"10.0.0.2\" advertise_addr_wan = \"1.2.3.4\"";
    let wan = agent(&["-dev"], body).addresses.wan.unwrap();
    assert_eq!((wan.bind, wan.advertise), (addr("10.0.0.2:8302"), addr("1.2.3.4:8302")));
}

#[test]
fn a_client_agent_advertises_its_wan_address_and_both_families() {
    let body = r#"advertise_addr_wan = "192.0.2.1" advertise_addr_ipv6 = "fd00::1"
                  advertise_addr_wan_ipv6 = "2001:db8::1" advertise_addr_wan_ipv4 = "::1""#;
    let loaded = built(&["-data-dir=/d"], &[("a.hcl", body)]).unwrap();
    expect![[r#"{"lan": 10.9.8.7, "lan_ipv4": 10.9.8.7, "lan_ipv6": fd00::1, "wan": 192.0.2.1, "wan_ipv4": 192.0.2.1, "wan_ipv6": 2001:db8::1}"#]]
        .assert_eq(&format!("{:?}", loaded.agent.addresses.tagged));
    let warning =
        r#"advertise_addr_wan_ipv4 is ignored: replace "::1" by an IPv4 address of this node"#;
    assert_eq!(loaded.warnings, [warning]);
}

#[test]
fn multiple_private_addresses_warn_and_none_fails() {
    let several = HostInfo {
        addresses: vec!["10.0.0.1".parse().unwrap(), "10.0.0.2".parse().unwrap()],
        ..host()
    };
    let loaded = build(&request(&["-data-dir=/d"]), &[], &several).unwrap();
    assert_eq!(loaded.agent.addresses.lan.advertise, addr("10.0.0.1:8301"));
    assert_eq!(loaded.warnings.len(), 1, "{:?}", loaded.warnings);
    let none = HostInfo { addresses: vec![], ..host() };
    let error = build(&request(&["-data-dir=/d"]), &[], &none).unwrap_err();
    assert!(error.to_string().starts_with("No private IPv4 address found"), "{error}");
}

#[test]
fn an_optional_address_whose_template_yields_none_is_only_a_warning() {
    for (template, reason) in [
        ("{{ GetAllInterfaces | include `name` `absent0` | attr `address` }}", "no interface"),
        ("{{ GetNothing }}", "unknown function"),
    ] {
        let text = format!("advertise_addr_ipv6 = {template:?}");
        let loaded = built(&["-dev"], &[("a.hcl", &text)]).unwrap();
        assert!(!loaded.agent.addresses.tagged.contains_key("lan_ipv6"));
        let warnings = loaded.warnings.concat();
        assert!(warnings.contains("advertise_addr_ipv6 is ignored"), "{warnings}");
        assert!(warnings.contains(reason), "{warnings}");
    }
    let text = "advertise_addr_wan_ipv4 = \"{{ GetPrivateIP }}\"";
    let loaded = built(&["-dev"], &[("a.hcl", text)]).unwrap();
    assert!(!loaded.agent.addresses.tagged["wan_ipv4"].is_loopback());
}

#[test]
fn a_restriction_to_networks_is_rejected_because_it_would_not_apply() {
    for key in ["serf_lan_allowed_cidrs", "serf_wan_allowed_cidrs"] {
        let load = |list: &str| built(&["-dev"], &[("a.hcl", &format!("{key} = [{list}]"))]);
        let error = load(r#""10.0.0.0/8""#).unwrap_err().to_string();
        assert!(error.contains(key) && error.contains("with a firewall"), "{error}");
        assert_eq!(load("").unwrap().warnings, Vec::<String>::new());
    }
}
