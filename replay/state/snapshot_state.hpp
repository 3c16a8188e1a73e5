// SPDX-License-Identifier: Apache-2.0
#pragma once

#include <memory>
#include <string>

#include "replay/state/state_source.hpp"

namespace lockstep {

/// Opens a snapshot file. Only its table of contents and one actor's memory image are loaded at a time. Each image is
/// checked against its hash when it is read. `disk` must outlive the result.
[[nodiscard]] Result<std::unique_ptr<StateSource>> open_snapshot_state(Disk& disk, const std::string& path);

}  // namespace lockstep
