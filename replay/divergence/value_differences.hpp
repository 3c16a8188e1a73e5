// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Lists the first few fields and effects in which two nodes differ. Pure functions.

#include <array>
#include <span>
#include <string>
#include <vector>

#include "lockstep/application.hpp"
#include "replay/history/data_directory.hpp"
#include "runtime/executor/evidence_format.hpp"
#include "runtime/executor/symbolizer.hpp"

namespace lockstep {

struct ValueDifference {
  enum class Kind {
    field,
    bytes,  ///< Bytes of the actor's memory that belong to no field's value.
    effect,
    outcome,  ///< Whether the handler committed or trapped.
  };
  Kind kind;
  std::string name;  ///< For a field, a path such as `bank.Branch/3.accounts[19]`.
  std::array<std::string, 2> values;
  std::uint64_t offset = 0;  ///< Position in the actor's image, or in the handler's output for an effect.
  std::uint64_t size = 0;
  std::vector<SourceFrame> stores = {};  ///< The source lines that last wrote the value in a replay, earliest first.
};
using ValueDifferences = std::vector<ValueDifference>;

/// Returns up to six fields that differ between two memory images of an actor. If no field differs or an image is
/// corrupt, returns the first differing byte instead.
[[nodiscard]] ValueDifferences compare_images(const DataDirectory& directory, const Address& actor,
                                              std::array<std::span<const std::byte>, 2> images);

/// Compares one invocation on two nodes. If it committed or trapped differently, returns that difference. Otherwise
/// returns the first reply or actor message that differs, if any.
[[nodiscard]] ValueDifferences compare_outputs(const DataDirectory& directory, const EvidenceRecord& one,
                                               const EvidenceRecord& other);

}  // namespace lockstep
