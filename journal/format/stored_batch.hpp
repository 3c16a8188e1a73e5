// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A batch together with its Raft metadata, which the chain hash does not cover.

#include <cstdint>

#include "journal/format/batch.hpp"

namespace lockstep {

struct StoredBatch {
  BatchView batch;
  std::uint64_t term = 0;    ///< Raft term.
  bool is_committed = true;  ///< True if the batch is known to be committed.
};

}  // namespace lockstep
