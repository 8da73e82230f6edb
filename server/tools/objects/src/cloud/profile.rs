//! Parses the settings that the providers' own tools keep: an AWS profile, and an Azure connection
//! string. This module does no I/O.

use std::collections::BTreeMap;

use object_store::azure::AzureConfigKey as AzureKey;

/// The ways to obtain AWS credentials that only Amazon's own tools implement.
const UNSUPPORTED: [&str; 4] = ["role_arn", "sso_session", "sso_start_url", "credential_process"];

/// The settings of one AWS profile. A nested setting has a name such as `s3.endpoint_url`.
pub(super) struct Profile(BTreeMap<String, String>);

impl Profile {
    /// Merges the profile `name` from the texts of both files. The credentials file wins.
    pub(super) fn parse(name: &str, config: &str, credentials: &str) -> Profile {
        let mut settings = if name == "default" { section(config, name) } else { BTreeMap::new() };
        settings.extend(section(config, &format!("profile {name}")));
        settings.extend(section(credentials, name));
        if let Some(services) = settings.get("services")
            && let Some(url) =
                section(config, &format!("services {services}")).remove("s3.endpoint_url")
        {
            settings.insert("endpoint_url".to_owned(), url);
        }
        Profile(settings)
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns a setting from which Amazon's tools would get credentials, but holdfast cannot.
    pub(super) fn unsupported(&self) -> Option<&'static str> {
        UNSUPPORTED.into_iter().find(|name| self.0.contains_key(*name))
    }
}

fn section(text: &str, wanted: &str) -> BTreeMap<String, String> {
    let (mut is_selected, mut parent, mut settings) = (false, None, BTreeMap::new());
    for line in text.lines() {
        let (is_indented, line) = (line.starts_with([' ', '\t']), line.trim());
        if let Some((name, _)) = line.strip_prefix('[').and_then(|it| it.split_once(']')) {
            (is_selected, parent) = (name.trim() == wanted, None);
        } else if is_selected
            && !line.starts_with(['#', ';'])
            && let Some((name, value)) = line.split_once('=')
        {
            let (name, value) = (name.trim().to_ascii_lowercase(), value.trim().to_owned());
            if let Some(parent) = parent.as_ref().filter(|_| is_indented) {
                settings.insert(format!("{parent}.{name}"), value);
            } else if value.is_empty() {
                parent = Some(name);
            } else {
                parent = None;
                settings.insert(name, value);
            }
        }
    }
    settings
}

/// Converts an Azure connection string.
pub(super) fn azure_settings(text: &str) -> Vec<(AzureKey, String)> {
    let get = |wanted: &str| {
        let mut fields = text.split(';').filter_map(|field| field.trim().split_once('='));
        fields.find(|(name, _)| name.eq_ignore_ascii_case(wanted)).map(|it| it.1.to_owned())
    };
    // A string with a shared access signature names its account only in the endpoint.
    let account = get("AccountName").or_else(|| {
        Some(get("BlobEndpoint")?.split_once("://")?.1.split(['.', ':', '/']).next()?.to_owned())
    });
    let endpoint = get("BlobEndpoint").or_else(|| {
        let scheme = get("DefaultEndpointsProtocol").unwrap_or("https".to_owned());
        Some(format!("{scheme}://{}.blob.{}", account.as_ref()?, get("EndpointSuffix")?))
    });
    let settings = [
        (AzureKey::AccountName, account),
        (AzureKey::Endpoint, endpoint),
        (AzureKey::AccessKey, get("AccountKey")),
        (AzureKey::SasKey, get("SharedAccessSignature")),
        (AzureKey::UseEmulator, get("UseDevelopmentStorage")),
    ];
    settings.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
}
