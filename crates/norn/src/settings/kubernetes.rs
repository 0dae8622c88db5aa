//! Recognizes the variables that Kubernetes sets in each container for each Service of its namespace. Those of Services such as
//! `norn-bootstrap` or `norn-1` begin with `NORN_`, like settings.

/// Returns whether the variable states the address of a Service.
pub(super) fn is_service_variable(var: &str, value: &str) -> bool {
    let words: Vec<&str> = var.split('_').collect();
    let is_port = |number: &str, protocol: &str| {
        number.parse::<u16>().is_ok() && matches!(protocol, "TCP" | "UDP" | "SCTP")
    };
    match words[..] {
        ["NORN", "PORT", ..] | ["NORN", "SERVICE", _, ..] | [.., "SERVICE", "HOST"] => true,
        // The name of a port may follow.
        _ if words.windows(2).any(|pair| pair == ["SERVICE", "PORT"]) => true,
        [.., "PORT", number, protocol] | [.., "PORT", number, protocol, "PROTO" | "PORT" | "ADDR"]
            if is_port(number, protocol) =>
        {
            true
        }
        // Only the value distinguishes the Service `norn-http` from the setting `http.port`.
        [.., "PORT"] => ["tcp://", "udp://", "sctp://"].iter().any(|scheme| value.starts_with(scheme)),
        _ => false,
    }
}
