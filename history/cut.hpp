// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Copies a range of a history into a new data directory (journal/repair/slice.hpp). Blocking; not thread-safe.

#include <string>
#include <vector>

#include "history/history.hpp"
#include "journal/repair/slice.hpp"

namespace lockstep {

enum class CutExecutables : bool { omit, carry };

/// Like cut_slice(), but the copy also gets the first snapshot after each upgrade and each break, the breaks that cover
/// its batches, and the paths of the local executables. `request.from` must be the path of `history`.
[[nodiscard]] Result<Slice> cut_history(History& history, SliceRequest request, CutExecutables executables);

}  // namespace lockstep
