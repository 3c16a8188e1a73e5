// SPDX-License-Identifier: Apache-2.0
// Meson precompiles a header only for a target that has a source file.
