//! The URLs of services, as the SDKs of AWS choose them.

use super::AwsEnvironment;

impl AwsEnvironment {
    /// Returns the URL of a service. An explicit one is used as it is, also with FIPS or dual-stack.
    pub(crate) fn endpoint(&self, configured: Option<&str>, service: &str, region: &str) -> String {
        let own = self.get(&format!("AWS_ENDPOINT_URL_{}", service.to_ascii_uppercase()));
        match configured.or(own).or(self.get("AWS_ENDPOINT_URL")) {
            Some(url) if url.contains("://") => url.to_owned(),
            Some(host) => format!("https://{host}"),
            None => format!("https://{}", self.regional_host(service, region)),
        }
    }

    fn regional_host(&self, service: &str, region: &str) -> String {
        let is_dual_stack = self.is_true("AWS_USE_DUALSTACK_ENDPOINT");
        // In GovCloud, these have no other name, because the usual one complies with FIPS.
        let is_compliant =
            region.starts_with("us-gov-") && matches!(service, "ec2" | "sts") && !is_dual_stack;
        let fips =
            if self.is_true("AWS_USE_FIPS_ENDPOINT") && !is_compliant { "-fips" } else { "" };
        let (domain, dual_stack_domain) = if region.starts_with("cn-") {
            ("amazonaws.com.cn", "api.amazonwebservices.com.cn")
        } else {
            ("amazonaws.com", "api.aws")
        };
        match (is_dual_stack, service) {
            (false, _) => format!("{service}{fips}.{region}.{domain}"),
            (true, "s3") => format!("s3{fips}.dualstack.{region}.{domain}"),
            (true, _) => format!("{service}{fips}.{region}.{dual_stack_domain}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIPS: (&str, &str) = ("AWS_USE_FIPS_ENDPOINT", "true");
    const DUAL_STACK: (&str, &str) = ("AWS_USE_DUALSTACK_ENDPOINT", "TRUE");

    fn environment(variables: &[(&str, &str)]) -> AwsEnvironment {
        AwsEnvironment(variables.iter().map(|&(name, value)| (name.into(), value.into())).collect())
    }

    #[test]
    fn variants_have_the_hosts_of_botocore() {
        for (variables, service, region, host) in [
            (&[(FIPS.0, "false")][..], "ec2", "us-east-2", "ec2.us-east-2.amazonaws.com"),
            (&[FIPS], "ec2", "us-east-2", "ec2-fips.us-east-2.amazonaws.com"),
            (&[FIPS], "sts", "us-gov-west-1", "sts.us-gov-west-1.amazonaws.com"),
            (&[FIPS], "ecs", "us-gov-west-1", "ecs-fips.us-gov-west-1.amazonaws.com"),
            (&[DUAL_STACK], "ecs", "us-east-2", "ecs.us-east-2.api.aws"),
            (&[DUAL_STACK], "ec2", "cn-north-1", "ec2.cn-north-1.api.amazonwebservices.com.cn"),
            (&[DUAL_STACK], "s3", "cn-north-1", "s3.dualstack.cn-north-1.amazonaws.com.cn"),
            (&[FIPS, DUAL_STACK], "ec2", "us-gov-west-1", "ec2-fips.us-gov-west-1.api.aws"),
            (&[FIPS, DUAL_STACK], "s3", "us-east-2", "s3-fips.dualstack.us-east-2.amazonaws.com"),
        ] {
            let url = environment(variables).endpoint(None, service, region);
            assert_eq!(url, format!("https://{host}"));
        }
        let explicit = environment(&[FIPS, DUAL_STACK]).endpoint(Some("minio"), "s3", "r");
        assert_eq!(explicit, "https://minio");
    }
}
