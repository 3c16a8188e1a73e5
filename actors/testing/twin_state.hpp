// SPDX-License-Identifier: Apache-2.0
#pragma once

/// TwinState keeps two copies of an actor's state at different addresses, for randomised container tests. step()
/// applies a change to both and checks that their bytes are identical. It also checks that undo restores the previous
/// bytes, and that the incrementally maintained hash equals a recomputation from the bytes. Tests must not allocate in
/// the arena outside step(). Not thread-safe.

#include <doctest/doctest.h>

#include <cstdint>
#include <memory>
#include <type_traits>
#include <utility>
#include <vector>

#include "base/state_digest.hpp"
#include "lockstep/detail/standalone_arena.hpp"

namespace lockstep::testing {

/// A random operation. Each test defines the meaning of the fields.
struct RandomOp {
  std::uint32_t kind;
  std::uint64_t key;
  std::uint64_t value;
};

/// The number of kinds of RandomOp that all maps support: assign, insert, erase and update, in that order.
inline constexpr std::uint32_t common_map_ops = 4;

/// Applies a common operation to `state.map`. State::key() and State::value() convert the numbers of `op`.
template <class State>
void apply_to_map(State& state, const RandomOp& op) {
  const auto key = State::key(op.key);
  using Value = std::remove_cvref_t<decltype(*state.map.peek(key))>;
  const auto value = [&op] { return Value(State::value(op.value)); };
  if (op.kind == 0) {
    state.map[key] = value();
  } else if (op.kind == 1) {
    static_cast<void>(state.map.insert(key, value()));
  } else if (op.kind == 2) {
    static_cast<void>(state.map.erase(key));
  } else if (auto* const found = state.map.get_if(key)) {
    *found = value();
  }
}

/// Applies a common operation to the standard map that models `State::map`.
template <class State>
void apply_to_model(typename State::Model& model, const RandomOp& op) {
  const auto key = State::key(op.key);
  const typename State::Model::mapped_type value(State::value(op.value));
  if (op.kind == 0) {
    model[key] = value;
  } else if (op.kind == 1) {
    model.try_emplace(key, value);
  } else if (op.kind == 2) {
    model.erase(key);
  } else if (const auto found = model.find(key); found != model.end()) {
    found->second = value;
  }
}

[[nodiscard]] inline std::uint64_t allocated_bytes(StandaloneArena& fixture) {
  return std::as_const(fixture.arena()).header().allocated_bytes;
}

/// Returns the hash of the bytes after the ArenaHeader, minus all that the commits have added to the hash. The result
/// is 0 for an arena that began empty, and no step may change it.
[[nodiscard]] inline Digest hash_error(StandaloneArena& fixture) {
  const std::span<const std::byte> image = fixture.arena().image();
  return to_digest(image_sum(image) - page_sum(image.first(sizeof(ArenaHeader))) - fixture.committed_sum());
}

/// Returns true if `action` raises a misuse trap. Clears the trap.
[[nodiscard]] bool is_misuse(auto action) {
  try {
    action();
  } catch (const TrapError& error) {
    detail::clear_trap();
    return error.kind == TrapKind::misuse;
  }
  return false;
}

template <class State>
class TwinState {
 public:
  explicit TwinState(std::uint64_t capacity_bytes = std::uint64_t{1} << 22, std::size_t log_bytes = 1U << 22U)
      : capacity_bytes_(capacity_bytes), log_bytes_(log_bytes) {
    for (auto& twin : twins_) {
      twin = make_arena(capacity_bytes_, log_bytes_);
      twin->use();
      REQUIRE(twin->arena().allocate(sizeof(State)) == Arena::first_block);
      ::new (static_cast<void*>(twin->arena().at(Arena::first_block))) State{};
      twin->commit();
    }
    start_bytes_ = allocated_bytes(*twins_[0]);
  }

  /// Returns the first of the two copies of the state, and makes containers on this thread use its arena.
  [[nodiscard]] const State& state() { return enter(*twins_[0]); }

  template <class Step>
  void step(bool keep, Step&& run) {
    for (auto& twin : twins_) {
      State& state = enter(*twin);
      before_.assign(twin->arena().image().begin(), twin->arena().image().end());
      twin->arena().before_write(&state, sizeof state);
      run(state);
      REQUIRE(detail::pending_trap() == TrapKind::none);
      if (keep) {
        twin->commit();
        REQUIRE(hash_error(*twin) == (twin == twins_[0] ? relocated_hash_ : Digest{}));
      } else {
        twin->undo();
        REQUIRE(twin->has_image(before_));
      }
    }
    REQUIRE(twins_[1]->has_image(twins_[0]->arena().image()));
  }

  /// Moves the first of the two copies of the state to a new memory address.
  void relocate() {
    auto moved = make_arena(twins_[0]->arena().image(), capacity_bytes_, log_bytes_);
    std::swap(twins_[0], moved);
    relocated_hash_ = hash_error(*twins_[0]);
  }

  /// Returns true if nothing is allocated except the State struct itself.
  [[nodiscard]] bool owns_nothing() const { return allocated_bytes(*twins_[0]) == start_bytes_; }

 private:
  /// A StandaloneArena makes its predecessor current again when it is destroyed. These arenas outlive each other in any
  /// order, so they must have no predecessor.
  static std::unique_ptr<StandaloneArena> make_arena(const auto&... arguments) {
    Arena::set_current(nullptr);
    return std::make_unique<StandaloneArena>(arguments...);
  }
  State& enter(StandaloneArena& twin) {
    twin.use();
    return *reinterpret_cast<State*>(twin.arena().at(Arena::first_block));
  }

  std::uint64_t capacity_bytes_;
  std::size_t log_bytes_;
  std::unique_ptr<StandaloneArena> twins_[2];
  std::vector<std::byte> before_;
  std::uint64_t start_bytes_ = 0;
  Digest relocated_hash_;  // Hash of the bytes that the first copy started with.
};

}  // namespace lockstep::testing
