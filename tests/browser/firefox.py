"""Prints the status with which a member answers Firefox, or "failed".

usage: firefox.py URL PORT CA PKCS12-FILE PASSWORD    (--cors names http://127.0.0.1:PORT)
"""

import json
import queue
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from chromium import import_certificates, new_home


def main(url: str, port: str, *certificates: str) -> None:
    results: queue.Queue[str] = queue.Queue()

    class Page(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if self.path.startswith("/result/"):
                results.put(self.path.removeprefix("/result/"))
            self.send_response(200 if self.path == "/" else 404)
            self.send_header("Content-Type", "text/html")
            self.end_headers()
            request = f'fetch("{url}", {{credentials: "include"}}).then(response => response.status, () => "failed")'
            self.wfile.write(f'<script>{request}.then(result => fetch("/result/" + result))</script>'.encode())

    server = ThreadingHTTPServer(("127.0.0.1", int(port)), Page)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    # A person chooses the certificate in a dialog. The proxy keeps Firefox from reaching other machines.
    preferences = {"security.default_personal_cert": "Select Automatically", "network.proxy.type": 1}
    for scheme in ["http", "ssl"]:
        preferences |= {f"network.proxy.{scheme}": "127.0.0.1", f"network.proxy.{scheme}_port": int(port)}
    with new_home() as home:
        import_certificates(f"{home}/profile", *certificates)
        with open(f"{home}/profile/user.js", "w") as file:
            file.writelines(f'user_pref("{name}", {json.dumps(value)});\n' for name, value in preferences.items())
        command = ["firefox-esr", "--headless", "--profile", f"{home}/profile", f"http://127.0.0.1:{port}/"]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as browser:
            try:
                print(results.get(timeout=120))
            finally:
                browser.terminate()


main(*sys.argv[1:])
