"""Pages as their readers get them: over HTTP, and through parsers that are not ours."""
import asyncio
import json
import urllib.request
from html.parser import HTMLParser
from urllib.parse import urldefrag, urljoin

from prometheus_client.parser import text_string_to_metric_families

MARKUP = '<script>document.title="x"</script><img src=x> \'"\\n &amp; {{7*7}}\nnext é\u202e'
MARKUP_SHOWN = MARKUP.replace("\n", "\\n").replace("\u202e", "\\u202e")
OWN_SCRIPTS = ("overview.js", "uPlot.iife.min.js")


async def fetch(url, *, tls=None, method="GET", **headers):
    """Status, text and headers."""
    def blocking():
        opener = urllib.request.OpenerDirector()        # no proxies, and any status is a response
        opener.add_handler(urllib.request.HTTPSHandler(context=tls) if tls else urllib.request.HTTPHandler())
        with opener.open(urllib.request.Request(url, headers=headers, method=method), timeout=60) as response:
            return response.status, response.read().decode(), response.headers

    return await asyncio.to_thread(blocking)


async def text_at(url, **more):
    status, text, _ = await fetch(url, **more)
    assert status == 200, (url, text)
    return text


async def json_at(server, path):
    return json.loads(await text_at(server.pages_url + path, Accept="application/json"))


async def samples_at(server, query=""):
    text = await text_at(f"{server.pages_url}metrics_prometheus?{query}")
    samples = [sample for family in text_string_to_metric_families(text) for sample in family.samples]
    assert len({(one.name, frozenset(one.labels.items())) for one in samples}) == len(samples)
    return samples


def value_of(samples, name, **labels):
    (found,) = [one.value for one in samples if one.name == name and labels.items() <= one.labels.items()]
    return found


class Document(HTMLParser):
    def __init__(self, text):
        super().__init__()
        self.tags, self.links, self.texts = set(), [], []
        self.feed(text)
        self.close()

    def handle_starttag(self, tag, attrs):
        if tag != "script" or dict(attrs).get("src") not in OWN_SCRIPTS:
            self.tags.add(tag)
        self.links += [value for name, value in attrs
                       if name in ("href", "src") and not value.startswith(("data:", "http"))]

    def handle_data(self, data):
        self.texts.append(data)


async def crawl(root):
    """The text of all that links lead to, by path. Each is checked to be well-formed and below the root."""
    found, left = {}, [root]
    while left:
        url = left.pop()
        assert url.startswith(root)
        if (path := url.removeprefix(root)) not in found:
            status, found[path], headers = await fetch(url)
            assert status == 200 and headers["X-Content-Type-Options"] == "nosniff", (url, found[path])
            if headers.get_content_type() == "application/json":
                json.loads(found[path])
            elif headers.get_content_type() == "text/html":
                document = Document(found[path])
                assert not document.tags & {"script", "img"}, url
                left += [urldefrag(urljoin(url, link)).url for link in document.links]
    return found
