// SPDX-License-Identifier: Apache-2.0
#pragma once

/// StoredBatch: a batch, and what a journal keeps beside it that its chain does not tell. Values.

#include <cstdint>

#include "journal/format/batch.hpp"

namespace lockstep {

struct StoredBatch {
  BatchView batch;
  std::uint64_t term = 0;    ///< consensus' own; 0 in a stand-alone journal
  bool is_committed = true;  ///< as far as whoever gives it knows
};

}  // namespace lockstep
