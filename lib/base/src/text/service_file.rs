//! Files with the environment variables of a service, as systemd reads them (`EnvironmentFile=`).

/// Returns the variables of the file. Lines that are neither variables nor comments are ignored.
#[must_use]
pub fn service_variables(text: &str) -> Vec<(String, String)> {
    // A backslash at the end of a line continues it.
    let text = text.replace("\r\n", "\n").replace("\\\n", "");
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
    let variables = lines.filter_map(|line| {
        let (name, value) = line.split_once('=')?;
        Some((name.trim().to_owned(), shlex::split(value).unwrap_or_default().join(" ")))
    });
    variables.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_read_as_systemd_reads_them() {
        let text = "# FLAGS=1\n; FLAGS=2\nFLAGS=\"--name=pi 1 \\\r\n --pre-vote\"\r\n KVD_NAME = 'a'\nno\nEMPTY=\n";
        let expected = [("FLAGS", "--name=pi 1  --pre-vote"), ("KVD_NAME", "a"), ("EMPTY", "")];
        let expected = expected.map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(service_variables(text), expected);
    }
}
