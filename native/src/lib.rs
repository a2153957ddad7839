//! Checks Ed25519 signatures in groups, in half the time, under the rule of ZIP 215: there a group and its members,
//! checked alone, always get the same verdict. Nothing of the rule is written here; see `ledger/crypto.py`.

use ed25519_zebra::{batch, Signature, VerificationKeyBytes};
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;

/// Public key, message, signature: the interpreter's own bytes, not copied.
type Item = (PyBackedBytes, PyBackedBytes, PyBackedBytes);

/// Tell for each item whether its signature holds. The interpreter runs on meanwhile.
#[pyfunction]
fn verify_many(py: Python<'_>, items: Vec<Item>) -> Vec<bool> {
    py.detach(|| {
        let read: Vec<Option<batch::Item>> = items.iter().map(read).collect();
        let mut group = batch::Verifier::new();
        for item in read.iter().flatten() {
            group.queue(item.clone());
        }
        // A group of one would cost twice its single check.
        let all_hold = items.len() > 1 && group.verify(rand::thread_rng()).is_ok();
        read.into_iter()
            .map(|item| item.is_some_and(|item| all_hold || item.verify_single().is_ok()))
            .collect()
    })
}

/// Return what the group needs of an item, None if the length of key or signature is wrong.
fn read((key, message, signature): &Item) -> Option<batch::Item> {
    let key = VerificationKeyBytes::try_from(&key[..]).ok()?;
    let signature = Signature::try_from(&signature[..]).ok()?;
    Some((key, signature, message).into())
}

#[pymodule]
fn mbi_signatures(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_function(wrap_pyfunction!(verify_many, module)?)
}
