//! Flags of proxies and gateways.

use cli::flags::{self, ArgumentCount};
use proxy::sidecar::{
    SidecarConfig,
    plan::{PublicListener, SidecarPlan, UpstreamListener},
};

use super::*;

fn role(line: &str, environment: [Option<&str>; 2]) -> anyhow::Result<Role> {
    let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    let parse = |command: cli::CliCommand| {
        flags::parse(&(command.flags)(), ArgumentCount::None, &words[1..])
    };
    match words[0].as_str() {
        "proxy" => sidecar::role(&parse(sidecar::COMMAND)?, environment),
        "gateway" => gateway::role(&parse(gateway::COMMAND)?),
        "ingress" => ingress::role(&parse(ingress::COMMAND)?),
        _ => terminating::role(&parse(terminating::COMMAND)?),
    }
}

#[test]
fn flags_of_consul_describe_a_proxy_without_a_registration() {
    let line = "proxy -service=web -upstream=db:1 -upstream=near.query:[::1]:2 -listen=:3 \
                -service-addr=localhost:4 -register -register-id=a";
    let addr = |text: &str| text.parse().unwrap();
    let service_addr = HostPort { host: "localhost".to_owned(), port: 4 };
    let plan = SidecarPlan {
        service: "web".to_owned(),
        public: Some(PublicListener::new(addr("0.0.0.0:3"), service_addr)),
        upstreams: vec![
            UpstreamListener::new("db", addr("127.0.0.1:1")),
            UpstreamListener::new("near.query", addr("[::1]:2")),
        ],
        gateway_mode: None,
    };
    let expected = SidecarConfig::Fixed { plan, register_as: Some("web-proxy-a".to_owned()) };
    assert_eq!(role(line, [None, None]).unwrap(), Role::Sidecar(expected));
}

#[test]
fn flags_take_precedence_over_the_environment() {
    let role = |line| role(line, [None, Some("web")]).unwrap();
    assert_eq!(role("proxy"), Role::Sidecar(SidecarConfig::SidecarFor("web".to_owned())));
    assert_eq!(role("proxy -proxy-id=p"), Role::Sidecar(SidecarConfig::ProxyId("p".to_owned())));
}

#[test]
fn invalid_flags_are_rejected_with_a_reason() {
    for (line, expected) in [
        ("proxy", "exactly one of"),
        ("proxy -service=a -sidecar-for=a", "exactly one of"),
        ("proxy -sidecar-for=a -upstream=db:1", "-upstream requires -service"),
        ("proxy -service=a", "nothing to forward"),
        ("proxy -service=a -listen=:1", "must be used together"),
        ("proxy -service=a -listen=:1 -service-addr=80", "host:port"),
        ("proxy -service=a -upstream=db:1 -register", "-register requires -listen"),
        ("proxy -service=a -upstream=db", "service:port"),
        ("proxy -service=a -upstream=db:0", "service:port"),
        ("proxy -service=a -upstream=db:1 -upstream=b:1", "used twice"),
        ("proxy -service=a -upstream=db:1 -mesh-gateway=far", "use none, local or remote"),
        ("gateway -register", "requires -address"),
        ("gateway -address=:1", "require -register"),
        ("gateway -register -address=8443", "IP:port"),
        ("ingress -route=a=b", "requires -listen"),
        ("ingress -listen=:1 -route=a:80=b", "host=service"),
        ("ingress -listen=:1 -register", "not of the form IP:port"),
        ("ingress -tcp=db:1 -register", "not of the form service:IP:port"),
        ("ingress -listen=:1 -tcp=db:1", "also used by -tcp"),
        ("terminating -link=a", "-address is missing"),
        ("terminating -address=:1 -link=*", "name of a service"),
    ] {
        let error = format!("{:#}", role(line, [None, None]).unwrap_err());
        assert!(error.contains(expected), "{line}: {error}");
    }
}

#[test]
fn ports_of_the_gateway_are_on_loopback_unless_they_have_an_address() {
    let line = "ingress -listen=:1 -tcp=a:2 -tcp=b::3 -tcp=c:0.0.0.0:4";
    let Role::Ingress(config) = role(line, [None, None]).unwrap() else { panic!("no gateway") };
    let addresses: Vec<_> = config.ports.keys().map(ToString::to_string).collect();
    assert_eq!(addresses, ["0.0.0.0:4", "127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"]);
}
