// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The results of libm's inexact functions depend on its version and on the CPU. A build ID covers neither, so members
/// compare a fingerprint. It is made from samples, and can miss a rare difference.

#include "cluster/transport/peer_frames.hpp"

namespace lockstep {

/// Samples each inexact function that the executable or one of its libraries imports. Only the first call takes time.
/// Thread-safe.
[[nodiscard]] cluster::LibmFingerprint libm_fingerprint();

}  // namespace lockstep
