// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Describes the values in which two nodes differ, from their evidence and from images of an actor. Pure functions.

#include <array>
#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "lockstep/detail/actor_type.hpp"
#include "replay/core/data_directory.hpp"
#include "replay/debugger/differing_handlers.hpp"
#include "runtime/crash/symbolizer.hpp"

namespace lockstep {

using ImagePair = std::array<std::span<const std::byte>, 2>;

struct ValueDifference {
  enum class Kind {
    field,
    bytes,  ///< Bytes of the actor's memory that belong to no field's value.
    effect,
    outcome,  ///< Whether the handler committed, refused or trapped.
    timer,
    stop,
    invoke,
    read,
    change,  ///< A change of a hosted object, or the object's checksum after it.
  };
  Kind kind;
  std::string name;  ///< For a field, a path such as `bank.Branch/3.accounts[19]`.
  std::array<std::string, 2> values;
  std::uint64_t offset = 0;              ///< As in StoreFinder::Range.
  std::uint64_t size = 0;                ///< 0 if no source line is expected.
  std::vector<SourceFrame> stores = {};  ///< The source lines that last wrote the value in a replay, earliest first.

  // For a value inside a hosted object.
  std::uint64_t at_batch = 0;  ///< If not 0, `values` are from the end of this batch, at which a member stopped.
  InvocationId writer = {};    ///< The invocation of `stores`, which can precede the first differing one.
};
using ValueDifferences = std::vector<ValueDifference>;

/// Returns up to six fields that differ between two memory images of an actor. If no field differs or an image is
/// corrupt, returns the first differing byte instead.
[[nodiscard]] ValueDifferences compare_images(const DataDirectory& directory, const Address& actor, ImagePair images);
/// Like the overload above, given the actor's layout and its name.
[[nodiscard]] ValueDifferences compare_images(const StateDescriptor& descriptor, const std::string& name,
                                              ImagePair images);

/// Returns the first unsaved change that differs in the hosted objects of an actor, if any. The images may be corrupt.
[[nodiscard]] ValueDifferences compare_changes(const DataDirectory& directory, const ActorType& type,
                                               const Address& actor, const ImagePair& images);

/// Compares one invocation on two nodes. Returns its outcome if that differs, and the first effect that differs.
[[nodiscard]] ValueDifferences compare_outputs(const DataDirectory& directory, const EvidenceRecord& one,
                                               const EvidenceRecord& other);

/// Returns the first timer that differs between two images of an actor, which have these headers.
[[nodiscard]] ValueDifferences compare_timers(const DataDirectory& directory, const ImagePair& images,
                                              const std::array<ActorHeader, 2>& headers);
/// Returns a difference if only one of two results stops its actor.
[[nodiscard]] ValueDifferences compare_stops(const RecordPair& results);
/// Returns the first read and the first invoke of a handler that differ.
[[nodiscard]] ValueDifferences compare_accesses(const DataDirectory& directory, const DifferingHandler& handler);

/// Describes an element of recorded_effects(). `recipient` is the name of whoever gets a reply.
[[nodiscard]] std::string recorded_effect_text(const DataDirectory& directory, std::span<const std::byte> effect,
                                               const char* recipient = "the client");
/// Returns the request in an `invoke` record as JSON, or "" if it was too large to record.
[[nodiscard]] std::string invoked_message_json(const DataDirectory& directory, const EvidenceRecord& invoke);

}  // namespace lockstep
