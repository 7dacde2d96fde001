"""The search for a file by the digest of its path."""

from celery_accounting.effects.digests import Digests
from celery_proof.proof.inject.stray_files import find_file


def test_a_file_is_found_by_its_digest_despite_a_loop_of_links_and_a_missing_folder(tmp_path):
    uploads = tmp_path / "media" / "uploads"
    uploads.mkdir(parents=True)
    (uploads / "loop").symlink_to(tmp_path)
    for name in ("a.csv", "b.csv"):
        (uploads / name).touch()
    digest = Digests(b"salt\n1798000000").identify(str(uploads / "b.csv"))
    assert find_file(digest, Digests(b"salt"), [tmp_path / "gone", tmp_path]) == uploads / "b.csv"
    assert find_file(digest, Digests(b"other salt"), [tmp_path]) is None
