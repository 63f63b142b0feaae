"""Archives, layers, fingerprints and platforms of the images that a client uploads."""

from __future__ import annotations

import gzip
import hashlib
import io
import json
import random
import tarfile
import tracemalloc

import pytest

from swarmpy.compose.configs_secrets import SECRET, StackConfigOrSecret
from swarmpy.deploy.packing.archives import read_archive
from swarmpy.deploy.packing.copied_secrets import SecretGuard, find_copy, secret_files
from swarmpy.deploy.packing.images import PackedImage, assemble, parse_config, reuse_layers
from swarmpy.deploy.packing.layers import Packing, pack_layer, pack_layer_file, read_members
from swarmpy.deploy.packing.platforms import check_runnable, needed_platforms, placement_platforms
from swarmpy.errors import Code, SwarmError
from swarmpy.model.cluster.node import Node, NodeDescription, NodeSpec
from swarmpy.model.cluster.node import Platform as NodePlatform
from swarmpy.model.spec.service_spec import Placement, ServiceSpec, TaskSpec
from swarmpy.registry.manifests import digest_of
from swarmpy.registry.platforms import parse_platform
from swarmpy.util.archive.compression import GZIP_MAGIC
from swarmpy.util.archive.zstandard import zstd
from tests.support.images import Entry, ImageBuilder, index, tar_bytes, write_docker_tar, write_layout_tar


def layer(directory, data=b"a", **header):
    raw, member = io.BytesIO(), tarfile.TarInfo("file")
    member.size = len(data)
    for name, value in header.items():
        setattr(member, name, value)
    with tarfile.open(fileobj=raw, mode="w") as archive:
        archive.addfile(member, io.BytesIO(data))
    return pack_layer(io.BytesIO(raw.getvalue()), directory)


def packed(*layers, **config):
    rootfs = {"diff_ids": [one.blob.diff_id for one in layers]}
    raw = json.dumps({"architecture": "amd64", "rootfs": rootfs, **config}).encode()
    return PackedImage((parse_config(raw),), {one.blob.diff_id: one for one in layers})


def fingerprint(image):
    return assemble(image.configs, {key: one.blob for key, one in image.layers.items()}).fingerprint


def test_the_same_layer_is_packed_to_the_same_file(tmp_path):
    assert layer(tmp_path).blob == layer(tmp_path).blob


@pytest.mark.parametrize("size_bytes", [0, 1, 1 << 20, (5 << 20) + 1])
def test_a_layer_is_packed_to_one_file_that_never_varies(tmp_path, size_bytes):
    data = tar_bytes([Entry("file", (bytes(range(251)) * (size_bytes // 251 + 1))[:size_bytes])])
    (compressed,) = {pack_layer(io.BytesIO(data), tmp_path).path.read_bytes() for _ in range(3)}
    assert zstd.decompress(compressed) == data


def test_a_layer_has_the_same_digests_before_and_after_compression(tmp_path):
    one = layer(tmp_path, bytes(range(251)) * 10_000)
    assert pack_layer_file(one.path).blob == one.blob


def test_only_timestamps_and_history_leave_the_fingerprint_unchanged(tmp_path):
    original = fingerprint(packed(layer(tmp_path)))
    rebuilt = packed(layer(tmp_path, mtime=5.5), created="now", history=[{}], config={"Image": "sha256:1", "Env": None})
    assert fingerprint(rebuilt) == original
    headers = ({"mode": 0o755}, {"uid": 1}, {"name": "other"}, {"pax_headers": {"SCHILY.xattr.user.a": "b"}})
    changed = [
        *(packed(layer(tmp_path, **header)) for header in headers),
        packed(layer(tmp_path, b"b")),
        packed(layer(tmp_path), config={"Env": ["A=1"]}),
        packed(layer(tmp_path), architecture="arm64"),
    ]
    assert len({original, *map(fingerprint, changed)}) == len(changed) + 1


def test_a_rebuilt_layer_is_replaced_by_the_one_in_the_swarm(tmp_path):
    old, new = layer(tmp_path).blob, layer(tmp_path, b"new")
    image = reuse_layers(packed(layer(tmp_path, mtime=9), new), {old.diff_id: old})
    assert image.configs[0].diff_ids == (old.diff_id, new.blob.diff_id)
    assert list(image.layers) == [new.blob.diff_id]


def built(platform="linux/amd64", compression="gzip"):
    return ImageBuilder().layer([Entry("base")]).layer([Entry(platform)], compression).build(platform=platform)


@pytest.mark.parametrize("write", [write_layout_tar, write_docker_tar])
def test_only_missing_layers_are_read_from_an_archive(tmp_path, write):
    write(tmp_path / "a.tar", {"shop:1": built()})
    base, top = built().diff_ids
    image, name = read_archive(tmp_path / "a.tar", tmp_path, {base})
    assert (name, list(image.layers), image.configs[0].diff_ids) == ("shop:1", [top], (base, top))


def test_an_archive_may_lack_the_layers_that_the_swarm_has(tmp_path):
    """Docker's containerd image store saves no blob for a layer that it had unpacked before the pull."""
    image = built()
    base, top = image.diff_ids
    write_layout_tar(tmp_path / "whole.tar", {"shop:1": image})
    with tarfile.open(tmp_path / "whole.tar") as whole, tarfile.open(tmp_path / "a.tar", "w") as partial:
        for member in whole:
            data = whole.extractfile(member).read() if member.isreg() else b""
            if not data.startswith(GZIP_MAGIC) or digest_of(gzip.decompress(data)) != base:
                partial.addfile(member, whole.extractfile(member))
    assert list(read_archive(tmp_path / "a.tar", tmp_path, {base})[0].layers) == [top]
    with pytest.raises(SwarmError, match="can omit layers"):
        read_archive(tmp_path / "a.tar", tmp_path, {top})


def test_signatures_and_attestations_in_an_archive_are_skipped(tmp_path):
    write_layout_tar(tmp_path / "a.tar", {"shop:1": built()}, with_referrers=True)
    image, name = read_archive(tmp_path / "a.tar", tmp_path, ())
    assert (name, [one.diff_ids for one in image.configs]) == ("shop:1", [tuple(built().diff_ids)])


def test_a_zstd_layer_is_packed_like_its_contents(tmp_path):
    plain = tar_bytes([Entry("a", b"text" * 100)])
    frames = zstd.compress(plain[:600]) + zstd.compress(plain[600:])
    assert pack_layer(io.BytesIO(frames), tmp_path).blob == pack_layer(io.BytesIO(plain), tmp_path).blob
    with pytest.raises(SwarmError, match="a layer of the image is corrupt"):
        pack_layer(io.BytesIO(frames[:-5]), tmp_path)


def test_a_layer_is_packed_to_the_same_zstd_file_from_any_source(tmp_path):
    plain = tar_bytes([Entry("a", random.Random(0).randbytes(1 << 20) * 20)])
    sources = (plain, gzip.compress(plain, 0), zstd.compress(plain, 1))
    layers = [pack_layer(io.BytesIO(source), tmp_path) for source in sources]
    (blob,) = {layer.blob for layer in layers}
    assert blob.media_type.endswith("+zstd") and zstd.decompress(layers[0].path.read_bytes()) == plain


def test_a_layer_without_a_content_digest_is_packed_to_the_same_file(tmp_path):
    plain = tar_bytes([Entry(str(number), random.Random(number).randbytes(1000) * 900) for number in range(12)])
    whole = pack_layer(io.BytesIO(plain), tmp_path).blob
    blob = pack_layer(io.BytesIO(plain), tmp_path, Packing(needs_content_digests=False)).blob
    assert (blob.digest, blob.diff_id, blob.content_digest) == (whole.digest, whole.diff_id, whole.diff_id)


@pytest.mark.parametrize("plain", [b"", tar_bytes([Entry("a", b"abc")])[:515]], ids=["empty", "unpadded"])
def test_a_layer_that_only_docker_can_read_is_compared_by_its_diff_id(tmp_path, plain):
    packed = pack_layer(io.BytesIO(plain), tmp_path)
    assert packed.blob.content_digest == packed.blob.diff_id == f"sha256:{hashlib.sha256(plain).hexdigest()}"
    assert zstd.decompress(packed.path.read_bytes()) == plain


def test_a_zstd_layer_may_start_with_metadata_and_have_a_large_window(tmp_path):
    plain = tar_bytes([Entry("a", b"text")])
    compressor = zstd.ZstdCompressor(options={zstd.CompressionParameter.window_log: 28})
    frames = b"\x5a\x2a\x4d\x18\x04\0\0\0meta" + compressor.compress(plain) + compressor.flush()
    assert pack_layer(io.BytesIO(frames), tmp_path).blob == pack_layer(io.BytesIO(plain), tmp_path).blob


def test_an_archive_may_be_compressed_with_zstd(tmp_path):
    write_layout_tar(path := tmp_path / "a.tar", {"shop:1": built()})
    path.write_bytes(zstd.compress(path.read_bytes()))
    assert list(read_archive(path, tmp_path, ())[0].layers) == list(built().diff_ids)


def test_the_memory_for_reading_a_layer_does_not_grow_with_its_files():
    def peak_bytes(count):
        stream = io.BytesIO(tar_bytes([Entry(str(number)) for number in range(count)]))
        tracemalloc.start()
        try:
            assert sum(1 for _ in read_members(stream)) == count
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    assert peak_bytes(2000) < 1.5 * peak_bytes(400)


@pytest.mark.parametrize(
    ("secret", "entry", "is_found"),
    [
        (b"hunter2", Entry("app/pw.txt", b"hunter2"), True),
        (b"hunter2", Entry("app/pw.txt", b"example"), False),
        (b"hunter2", Entry("app/word", b"hunter2"), False),
        (b"correct horse", Entry("etc/renamed", b"correct horse"), True),
    ],
)
def test_a_secret_is_found_in_a_layer_by_its_content_and_a_short_one_also_by_its_name(
    tmp_path, secret, entry, is_found
):
    packed = pack_layer(io.BytesIO(tar_bytes([entry])), tmp_path)
    file = tmp_path / "pw.txt"
    assert find_copy({file: secret}, packed.path) == ((file, f"/{entry.name}") if is_found else None)


def test_an_env_file_with_a_secrets_value_counts_as_its_file(tmp_path):
    files = {".env": "PW=correct horse", ".env.example": "PW=", "pw.txt": "x"}
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    sources = ({"text": "correct horse"}, {"file": tmp_path / "pw.txt"}, {"file": tmp_path.parent / "outside"})
    secrets = [StackConfigOrSecret(SECRET, "pw", "", None, **source) for source in sources]
    assert [file.name for file in secret_files(secrets, [tmp_path])] == ["pw.txt", ".env"]


@pytest.mark.parametrize(
    ("labels", "is_secret"),
    [(["CERTIFICATE"], False), (["CERTIFICATE"] * 2, False), (["CERTIFICATE", "PRIVATE KEY", "CERTIFICATE"], True)],
)
def test_an_image_may_contain_a_declared_secret_that_has_only_certificates(tmp_path, labels, is_secret):
    file = tmp_path / "ca.pem"
    file.write_text("".join(f"-----BEGIN {label}-----\nMIIB+/==\n-----END {label}-----\n" for label in labels))
    assert bool(secret_files([StackConfigOrSecret(SECRET, "ca", "", None, file=file)], [tmp_path])) == is_secret


async def test_the_edit_for_a_copied_secret_also_ignores_the_example_that_equals_it(tmp_path):
    packed = pack_layer(io.BytesIO(tar_bytes([Entry("app/.env.example", b"PW=correct horse")])), tmp_path)
    with pytest.raises(SwarmError) as raised:
        await SecretGuard({tmp_path / ".env": b"PW=correct horse"}).check(packed.path)
    assert "add the lines `**/.env` and `**/.env.example` to" in raised.value.message


def test_several_platforms_become_an_index(tmp_path):
    write_layout_tar(tmp_path / "a.tar", {"shop:1": index(built("linux/arm64"), built())})
    image, _ = read_archive(tmp_path / "a.tar", tmp_path, ())
    root = json.loads(assemble(image.configs, {key: one.blob for key, one in image.layers.items()}).documents[0])
    assert [one["platform"]["architecture"] for one in root["manifests"]] == ["amd64", "arm64"]
    assert len(image.layers) == 3


def test_bad_archives_are_refused(tmp_path):
    path = tmp_path / "a.tar"

    def refusal():
        with pytest.raises(SwarmError) as caught:
            read_archive(path, tmp_path, ())
        return caught.value

    write_docker_tar(path, {"a:1": built(), "b:1": ImageBuilder().layer([Entry("b")]).build()})
    assert "has 2 images" in refusal().message
    path.write_bytes(path.read_bytes()[:1700])
    assert "not a complete image archive" in refusal().message
    path.write_bytes(tar_bytes([Entry("etc/passwd")]))
    assert "not `docker export`" in refusal().message
    for data, diff_id in ((tar_bytes([Entry("a")]), f"sha256:{'0' * 64}"), (b"no archive" * 100, "")):
        write_layout_tar(path, {"a:1": ImageBuilder().raw_layer(data, diff_id=diff_id).build()})
        assert refusal().code is Code.CORRUPT


def node(arch, **labels):
    description = NodeDescription(platform=NodePlatform(os="linux", arch=arch))
    return Node(id=arch, spec=NodeSpec(labels=labels), description=description)


def constrained(*constraints):
    return ServiceSpec(name="web", task=TaskSpec(placement=Placement(constraints=constraints)))


def test_images_are_built_for_the_nodes_that_may_run_them():
    nodes = [node("x86_64"), node("arm64", zone="edge"), node("")]
    amd64, arm64, arm = map(parse_platform, ("amd64", "arm64", "arm"))
    assert needed_platforms(constrained(), nodes) == [amd64, arm64]
    assert needed_platforms(constrained("node.labels.zone==edge"), nodes) == [arm64]
    assert needed_platforms(constrained("node.labels.zone==future"), nodes) == [amd64, arm64]
    assert placement_platforms([amd64], nodes) == ("linux/x86_64",)
    assert placement_platforms([arm], nodes) == ("linux/arm", "linux/arm64")
    with pytest.raises(SwarmError, match="built for linux/amd64, but its nodes are linux/arm64"):
        check_runnable(constrained("node.labels.zone==edge"), [amd64], nodes)
