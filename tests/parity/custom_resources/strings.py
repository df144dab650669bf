"""Strings for each format of a CRD schema, and random misspellings of them."""

import random

#: Valid and nearly valid values.
SAMPLES = {
    "bsonobjectid": ["507f1f77bcf86cd799439011"],
    "uri": [
        *("https://me:pw@example.com:8443/a%20b?q=%zz#f", "/path", "mailto:me@example.com", "*", "//host"),
        *("http://[::1]:80/", "http://[fe80::1%25en0]", "s3://bucket:99999", "file:///etc", "http://bü.de"),
    ],
    "email": [
        *("me@example.com", "Me <me.too+x@example.com>", '"a b"@example.com', "me@example.com (Me)"),
        *("me@[10.0.0.1]", '"Me, Jr." <é@x>', "team: me@example.com;"),
    ],
    "hostname": ["example.com", "a-b", "my-host-1", "1.2.3.4", "a.b.c1", "bücher.de", "☃.net", "a" * 63],
    "ipv4": ["10.0.0.1", "010.001.0.255", "::ffff:1.2.3.4"],
    "ipv6": ["2001:db8::1", "::", "::ffff:1.2.3.4", "1:2:3:4:5:6:7:8", "fe80::1%eth0", "1:2:3:4:5:6:7::"],
    "cidr": ["10.0.0.1/8", "010.0.0.0/032", "2001:db8::/64", "::ffff:1.2.3.4/120"],
    "mac": ["00:1a:2B:3c:4d:5e", "00-00-5e-00-53-01-02-03", "0000.5e00.5301"],
    "uuid": ["123e4567-e89b-12d3-a456-426614174000", "123E4567E89B12D3A456426614174000"],
    "uuid3": ["123e4567-e89b-32d3-a456-426614174000"],
    "uuid4": ["123e4567-e89b-42d3-a456-426614174000"],
    "uuid5": ["123e4567-e89b-52d3-8456-426614174000"],
    "isbn": ["0321751043", "978-0321751041", "0 8044 2957 X"],
    "isbn10": ["0321751043"],
    "isbn13": ["978-0321751041"],
    "creditcard": ["4111-1111-1111-1111", "378282246310005"],
    "ssn": ["111-22-3333", "111223333"],
    "hexcolor": ["#fFf", "a0b1c2"],
    "rgbcolor": ["rgb(255, 0,19)"],
    "byte": ["", "YWJj", "YQ==", "YWI=", "+/+/"],
    "password": ["x"],
    "date": ["2024-02-29", "0001-01-01"],
    "duration": ["1h30m", "-1.5s", "0", "3 days", "2W", "1d12h", "P1D", "5 Minutes ago", "9999999h"],
    "date-time": ["2024-02-29T23:59:59Z", "2024-01-01t00:00:00.5+01:00", "2024-01-01T10:00:00"],
    "k8s-short-name": ["my-name", "a" * 63],
    "k8s-long-name": ["my.long-name"],
}
_NOISE = '019aAfXZt.:-/_@%+=, \n()<>[]"\\#é٣'


def misspell(rng: random.Random, text: str) -> str:
    """Inserts, replaces or deletes one or two characters."""
    for _ in range(rng.choice((1, 1, 2))):
        start = rng.randint(0, len(text))
        text = text[:start] + rng.choice(("", rng.choice(_NOISE))) + text[start + rng.randint(0, 1) :]
    return text
