"""Prints the title of a page in Chromium.

usage: page_title.py URL [PKI-DIRECTORY]    (the browser imports the CA and the client certificate of the directory)
"""

import os
import subprocess
import sys
import tempfile

from chromium import open_browser


def import_certificates(pki: str, home: str) -> None:
    database, bundle = f"sql:{home}/.pki/nssdb", f"{home}/kvd.p12"
    os.makedirs(f"{home}/.pki/nssdb")
    files = ["-in", f"{pki}/client.crt", "-inkey", f"{pki}/client.key"]
    for command in [
        ["openssl", "pkcs12", "-export", *files, "-name", "kvd", "-passout", "pass:kvd", "-out", bundle],
        ["certutil", "-d", database, "-N", "--empty-password"],
        ["certutil", "-d", database, "-A", "-n", "ca", "-t", "C,,", "-i", f"{pki}/ca.crt"],
        ["pk12util", "-d", database, "-i", bundle, "-W", "kvd"],
    ]:
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def main(url: str, pki: str = "") -> None:
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as home:
        os.environ["HOME"] = home
        if pki:
            import_certificates(pki, home)
        # A person chooses the certificate in a dialog.
        any_certificate = {"https://127.0.0.1:*,*": {"setting": {"filters": [{}]}}}
        with open_browser({"profile.content_settings.exceptions.auto_select_certificate": any_certificate}) as browser:
            browser.get(url)
            print(browser.title)


main(*sys.argv[1:])
