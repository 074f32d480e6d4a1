"""A minimal browser without scripts, which follows links and submits forms."""

import html
import re
from urllib.error import HTTPError
from urllib.parse import urlencode, urljoin
from urllib.request import HTTPCookieProcessor, ProxyHandler, Request, build_opener

from .processes import TIMEOUT_SECS


class Browser:
    def __init__(self, url):
        self.opener, self.url = build_opener(ProxyHandler({}), HTTPCookieProcessor()), url
        self.open(url)

    def open(self, address, body=None, status=200):
        request = Request(urljoin(self.url, address), body, {"Origin": urljoin(self.url, "/").rstrip("/")})
        try:
            response = self.opener.open(request, timeout=TIMEOUT_SECS)
        except HTTPError as error:
            response = error
        with response:
            self.url, self.page = response.url, response.read().decode()
        assert response.status == status, self.page
        return self.page

    def find(self, tag, text):
        """The first element of a kind that contains a text."""
        found = [element for element in re.findall(rf"(?s)<{tag}\b.*?</{tag}>", self.page) if text in element]
        assert found, f"no <{tag}> has {text!r} in {self.page}"
        return found[0]

    def follow(self, text):
        self.open(html.unescape(re.search(r'href="(.*?)"', self.find("a", text))[1]))

    def submit(self, button, status=200, **typed):
        form = self.find("form", f">{button}</button>")
        fields = {name: html.unescape(value) for name, value in re.findall(r'name="(\w+)" value="(.*?)"', form)}
        action, query = html.unescape(re.search(r'action="(.*?)"', form)[1]), urlencode(fields | typed)
        if 'method="post"' in form:
            self.open(action, query.encode(), status)
        else:
            self.open(f"{action}?{query}")
