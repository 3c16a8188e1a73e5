// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Engine wrappers that each inject one known Raft bug, to verify that the tests detect it.

#include <functional>
#include <memory>
#include <span>
#include <string_view>

#include "cluster/consensus/engine.hpp"

namespace lockstep::consensus::testing {

using WrapEngine = std::function<std::unique_ptr<Engine>(std::unique_ptr<Engine>)>;

struct EngineMutant {
  std::string_view name;
  WrapEngine wrap;
};

[[nodiscard]] std::span<const EngineMutant> engine_mutants();
/// Returns the buggy engine wrapper called `name`, which must exist.
[[nodiscard]] const EngineMutant& engine_mutant(std::string_view name);

}  // namespace lockstep::consensus::testing
