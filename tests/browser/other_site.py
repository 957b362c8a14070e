"""Opens the status page in Chromium, and then web pages that use the browser's certificate.

Each page tries to put keys named ORIGIN/WAY. The output says which pages can read a response, and the title
that a link to the status page leads to.

usage: other_site.py MEMBER-URL PORT CA PKCS12-FILE PASSWORD    (--cors names http://other.test:PORT)
"""

import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from chromium import new_home, open_browser
from selenium.webdriver.common.by import By
from selenium.webdriver.support.wait import WebDriverWait

# Returns true if the script can read a response. It ends when all requests have been answered.
PUT_KEYS = """
const [member, origin, done] = arguments;
const url = member + "/v3/kv/put";
const body = way => JSON.stringify({key: btoa(origin + "/" + way)});
const post = (way, options) => fetch(url, {method: "POST", credentials: "include", body: body(way), ...options});
const frame = attributes => document.body.appendChild(Object.assign(document.createElement("iframe"), attributes));
const form = () => new Promise(resolve => {
  frame({name: "answer"}).onload = resolve;
  const form = Object.assign(document.createElement("form"), {action: url, method: "POST", enctype: "text/plain", target: "answer"});
  form.append(Object.assign(document.createElement("input"), {name: body("form").slice(0, -1) + ',"x":"', value: '"}'}));
  document.body.appendChild(form).submit();
});
const sandbox = () => new Promise(resolve => {
  onmessage = resolve;
  const options = JSON.stringify({method: "POST", mode: "no-cors", credentials: "include", body: body("sandbox")});
  frame({sandbox: "allow-scripts", srcdoc: `<script>fetch("${url}", ${options}).finally(() => parent.postMessage(0, "*"))</script>`});
});
const grpc = () => {
  const key = new TextEncoder().encode(origin + "/grpc");
  const body = new Uint8Array([0, 0, 0, 0, key.length + 2, 10, key.length, ...key]);
  return fetch(member + "/etcdserverpb.KV/Put", {method: "POST", credentials: "include", headers: {"Content-Type": "application/grpc"}, body});
};
const json = post("json", {headers: {"Content-Type": "application/json"}}).then(response => response.json());
Promise.allSettled([json, post("text", {mode: "no-cors"}), form(), sandbox(), grpc()])
  .then(([json]) => done(Boolean(json.value?.header)));
"""


def serve_page(member: str, port: int) -> int:
    class Page(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.send_header("Content-Type", "text/html")
            self.end_headers()
            self.wfile.write(f'<title>other</title><a href="{member}/status">status</a>'.encode())

    server = ThreadingHTTPServer(("127.0.0.1", port), Page)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server.server_port


def main(member: str, named_port: str, *certificates: str) -> None:
    port = serve_page(member, 0)
    origins = {
        "named": f"http://other.test:{serve_page(member, int(named_port))}",
        "same-site": f"http://127.0.0.1:{port}",
        "cross-site": f"http://other.test:{port}",
    }
    with new_home(*certificates), open_browser(scripts=True) as browser:
        browser.get(f"{member}/status")
        for name, origin in origins.items():
            browser.get(origin)
            print(f"{name} reads: {browser.execute_async_script(PUT_KEYS, member, name)}")
        browser.find_element(By.TAG_NAME, "a").click()
        WebDriverWait(browser, 60).until(lambda _: browser.title != "other")
        print(f"link: {browser.title}")


main(*sys.argv[1:])
