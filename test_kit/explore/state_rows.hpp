// SPDX-License-Identifier: Apache-2.0
#pragma once

/// StateRows follows the state of the actors during one run. A *row* is an actor, or an element of one of its
/// containers, with its keys and its scalar fields. Rows supply the values of requests, and their changes are features.
/// Of a large state, only a part is followed. Copies are cheap. Not thread-safe.

#include <algorithm>
#include <map>
#include <memory>
#include <nlohmann/json.hpp>
#include <string>
#include <vector>

#include "lockstep/application.hpp"
#include "test_kit/explore/features.hpp"

namespace lockstep::explore {

struct NamedValue {
  NamedValue(std::string its_name, nlohmann::json its_value, bool is_a_key = false);

  std::string name;
  std::uint32_t id;  ///< The name_id() of `name`.
  bool is_key;       ///< The value is the key of an actor or a row.
  nlohmann::json value;
};

/// Returns the likely name of a field that holds the key of such an actor: "order" for a shop.Order.
[[nodiscard]] std::string field_for(const ActorType& type);
[[nodiscard]] NamedValue key_of(const ActorType& type, const Address& actor);

/// Values that belong together, and on which a request can follow up: a row, or an earlier request with its reply.
struct Precedent {
  Address actor;
  std::uint64_t kind = 0;  ///< Identifies the container of a row, or the type of a request.
  /// Refines `kind`. For a row, it is a hash of its enums, of the signs of its numbers, and of its latest handler.
  std::uint64_t stage = 0;
  std::vector<NamedValue> values = {};  ///< The keys come first, from that of the actor inwards.

  /// Returns the innermost key. For a request, that is its principal if it has one.
  [[nodiscard]] const NamedValue& key() const {
    return *std::prev(std::ranges::find(values, false, &NamedValue::is_key));
  }
};

class StateRows {
 public:
  /// A larger actor is followed only in its initial state.
  static constexpr std::size_t max_image_bytes = 256U << 10U;

  /// An actor after one of its handlers has committed.
  struct Observation {
    const ActorType& type;
    const StateDescriptor& descriptor;
    Address actor;
    std::span<const std::byte> image;  ///< Empty if the actor has stopped.
    std::uint64_t handler = 0;         ///< A hash, or 0 for the initial state.
    std::uint64_t sample = 0;          ///< A random number. Selects the rows of a large container in the initial state.
  };
  struct Change {
    bool has_changed = false;
    std::vector<std::shared_ptr<const Precedent>> rows = {};  ///< Those that were added, changed or removed.
    std::vector<Int128> increments = {};                      ///< What was added to numbers that were not 0.
  };

  /// Replaces the rows of an actor, and adds the features of those that have changed.
  Change update(const Observation& observation, FeatureLog& features);

  [[nodiscard]] std::size_t size() const { return rows_.size(); }
  /// Returns a row by its age. The one that has changed last has age 0.
  [[nodiscard]] const std::shared_ptr<const Precedent>& at(std::size_t age) const {
    return rows_[rows_.size() - 1 - age].precedent;
  }

 private:
  class Scan;
  struct Row {
    std::uint64_t id = 0;             // A hash of its container and keys.
    std::uint64_t actor = 0;          // A hash of the address.
    std::uint64_t content = 0;        // A hash of its bytes.
    std::uint64_t handlers[2] = {};   // The last two different ones that changed it, latest first.
    std::uint64_t past_handlers = 0;  // A bit for each one that changed it.
    bool has_containers = false;
    bool is_current = false;
    std::shared_ptr<const Precedent> precedent = {};
  };

  [[nodiscard]] bool is_initial_state(const Observation& observation);

  std::vector<Row> rows_;                            // In the order of their latest changes.
  std::map<std::uint64_t, std::uint64_t> contents_;  // A hash of the state, by Row::actor.
  std::map<std::uint64_t, std::uint64_t> creators_;  // By the hash of a new actor: its handler, or 0 if several.
};

}  // namespace lockstep::explore
