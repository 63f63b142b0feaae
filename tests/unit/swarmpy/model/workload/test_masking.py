"""Tests of the removal of passwords from quoted text."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.model.workload.masking import ValueMasker, find_passwords, is_plain_path
from swarmpy.model.workload.task import sanitize_text


@pytest.mark.parametrize(
    ("values", "text", "masked"),
    [
        (["topsecret"], "cannot connect as blog:topsecret", "cannot connect as blog:<hidden>"),
        (["postgres://app:s3%2Fcret@db/app"], 'bad password "s3/cret"', 'bad password "<hidden>"'),
        (["user=app\nkey=0123abcd\n"], "key 0123abcd is invalid", "key <hidden> is invalid"),
        (['{"key":"0123abcd"}'], "key 0123abcd is invalid", "key <hidden> is invalid"),
        (["correct horse"], "token=correct ho", "token=<hidden>"),
        (["correct horse"], "token=corre ...", "token=<hidden> ..."),
        (["correct horse"], "GET /?key=correct%20horse failed", "GET /?key=<hidden> failed"),
        (['a"b\\c'], '{"password": "a\\"b\\\\c"}', '{"password": "<hidden>"}'),
        (["it's\"a\\pw"], r"""KeyError: 'it\'s"a\\pw'""", "KeyError: '<hidden>'"),
        (["paßwort"], r"bad key b'pa\xc3\x9fwort'", "bad key b'<hidden>'"),
        (['ß"pass'], r'bad key "ß\"pass"', 'bad key "<hidden>"'),
        (["a b/cdef"], "POST key=a+b%2Fcdef failed", "POST key=<hidden> failed"),
        (["s3cret-{{.Task.Slot}}"], "s3cret-1 failed", "<hidden>1 failed"),
        (["abcdef", "defghi", "hidden"], "x abcdefghi y", "x <hidden> y"),
        (["1", ""], "1 of 10 on 10.0.0.1 failed: 1.", "<hidden> of 10 on 10.0.0.1 failed: <hidden>."),
        (["production"], "no such product found", "no such product found"),
    ],
)
def test_values_and_their_parts_are_masked(values, text, masked):
    assert ValueMasker(values).mask(text) == masked


@pytest.mark.parametrize(
    ("env", "text", "masked"),
    [
        (["POSTGRES_DB=shop"], 'database "shopp" does not exist', 'database "shopp" does not exist'),
        (["POSTGRES_DB=shop"], "shop: no workshop", "<hidden>: no workshop"),
        (["HOST=db"], "shop_db and db-1 use db.", "shop_db and db-1 use <hidden>."),
        (["DB_PASSWORD=shop", "POSTGRES_DB=shop"], "mysql -pshop failed", "mysql -p<hidden> failed"),
        (["LOGIN=s3cret", "EMPTY="], "mysql -ps3cret failed", "mysql -p<hidden> failed"),
    ],
)
def test_a_name_is_masked_only_as_a_whole_word_but_a_password_anywhere(env, text, masked):
    assert ValueMasker([], env).mask(text) == masked


@given(st.text("xyz \n=:", max_size=20), st.text("xyz ", max_size=8), st.text("xyz ", max_size=8))
def test_no_value_remains(middle, before, after):
    value = f"xy{middle}yz"
    assert sanitize_text(value) not in ValueMasker([value]).mask(sanitize_text(before + value + after))


@pytest.mark.parametrize(
    ("entry", "is_plain"),
    [
        ("DATABASE=/data/wiki-2.db", True),
        ("DATABASE_URL=sqlite:////data/db.sqlite3", True),
        ("CONFIG=./Config/app_settings.yml", True),
        ("PASSWORD=/data/wiki.db", False),
        ("HOOK=/services/T0123ABC/x8Kq2LmN", False),
        ("ADMIN_PATH=/admin-3f9a1c77", False),
        ("DATABASE_URL=postgres://app:words@db/app", False),
        ("GREETING=hello", False),
    ],
)
def test_only_a_path_of_words_in_a_harmless_variable_is_plain(entry, is_plain):
    assert is_plain_path(entry) is is_plain


@pytest.mark.parametrize(
    ("text", "passwords"),
    [
        ("serve --db-password hunter22 --port 80", ["hunter22"]),
        ("serve --api-key=abc123 --token 'two words' --auth --verbose", ["abc123", "two words"]),
        ("env DB_PASSWORD=hunter22 serve postgres://app:s3cret@db/app", ["s3cret", "hunter22"]),
        ("redis-server --requirepass hunter22 --tls-key-file /run/tls/server.key", ["hunter22"]),
        ("mysqladmin ping -h db -phunter22", ["hunter22"]),
        ("redis-cli -a hunter22 ping", ["hunter22"]),
        ("sqlcmd -S localhost -U sa -P hunter22 -Q 'SELECT 1'", ["hunter22"]),
        ("mongosh -u root -p hunter22 --eval ping", ["hunter22"]),
        ("curl -H 'Authorization: Bearer hunter22' localhost", ["hunter22", "Bearer"]),
        ("curl -u admin:hunter22 localhost", ["hunter22"]),
        ("port 6379\n  requirepass hunter22\nauth: true\n", ["hunter22"]),
        ('{"user": "app", "password": "hunter 22", "keepalive": 5}', ["hunter 22"]),
        ("bundle exec passenger start -p 3000", []),
    ],
)
def test_passwords_are_found_in_commands_and_configuration_files(text, passwords):
    assert list(find_passwords(text)) == passwords


def test_the_password_in_an_unknown_url_is_masked():
    assert ValueMasker([]).mask("no route to amqp://app:app@mq/app") == "no route to amqp://app:<hidden>@mq/app"
