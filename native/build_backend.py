"""Maturin's build backend, configured to fail instead of downloading a missing Rust toolchain.

Maturin and rustup both download one by default. Only environment variables turn that off.
"""

import os

from maturin import build_sdist, build_wheel, prepare_metadata_for_build_wheel

__all__ = ["build_sdist", "build_wheel", "prepare_metadata_for_build_wheel"]

os.environ["MATURIN_NO_INSTALL_RUST"] = "1"
os.environ["RUSTUP_AUTO_INSTALL"] = "0"
os.environ["MATURIN_NO_MISSING_BUILD_BACKEND_WARNING"] = "1"
