//! The access key for S3. It is read for each backup, so that a renewed one needs no restart.

use std::path::Path;

use anyhow::Context;
use base::text;
use rusty_s3::Credentials;

pub(super) fn load(file: Option<&Path>) -> anyhow::Result<Credentials> {
    let Some(file) = file else {
        return Credentials::from_env().context(
            "there is no access key for S3; give --backup-s3-credentials, or set AWS_ACCESS_KEY_ID \
             and AWS_SECRET_ACCESS_KEY",
        );
    };
    let shown = file.display();
    let text = text::read(file).with_context(|| format!("cannot read {shown}"))?;
    parse(&text).with_context(|| {
        format!("{shown} has no access key; write the lines aws_access_key_id = ... and aws_secret_access_key = ...")
    })
}

/// Parses the profile `default` of AWS's credentials file, or a file with the variables.
fn parse(text: &str) -> Option<Credentials> {
    let mut is_default = true;
    let mut values = Vec::new();
    for line in text.lines().map(str::trim) {
        if let Some(profile) = line.strip_prefix('[') {
            is_default = profile.trim_end_matches(']').trim() == "default";
        } else if let Some((name, value)) = line.split_once('=').filter(|_| is_default) {
            let name = name.trim_start_matches("export ").trim().to_lowercase();
            values.push((name, value.trim().trim_matches(['"', '\''])));
        }
    }
    let value = |wanted: &str| {
        values.iter().find(|(name, value)| name == wanted && !value.is_empty()).map(|it| it.1)
    };
    let (key, secret) = (value("aws_access_key_id")?, value("aws_secret_access_key")?);
    Some(match value("aws_session_token") {
        Some(token) => Credentials::new_with_token(key, secret, token),
        None => Credentials::new(key, secret),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profiles_and_variables_are_read() {
        for text in [
            "[work]\naws_access_key_id=no\n[default]\r\naws_access_key_id = k\r\naws_secret_access_key = s=\r\n",
            "# aws_access_key_id=no\nexport AWS_ACCESS_KEY_ID=k\nAWS_SECRET_ACCESS_KEY=\"s=\"",
        ] {
            let found = parse(text).unwrap();
            assert_eq!((found.key(), found.secret(), found.token()), ("k", "s=", None));
        }
        let temporary = "aws_access_key_id=k\naws_secret_access_key=s\naws_session_token=t";
        assert_eq!(parse(temporary).unwrap().token(), Some("t"));
        assert!(parse("[work]\naws_access_key_id=k\naws_secret_access_key=s").is_none());
    }
}
