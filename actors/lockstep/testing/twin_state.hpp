// SPDX-License-Identifier: Apache-2.0
#pragma once

/// TwinState keeps two copies of an actor's state at different addresses, for randomised container tests. step()
/// applies a change to both and checks that their bytes are identical. It also checks that undo restores the previous
/// bytes, and that every changed 64-byte line of the arena is marked dirty. Tests must not allocate in the arena
/// outside step(). Not thread-safe.

#include <doctest/doctest.h>

#include <cstdint>
#include <memory>
#include <vector>

#include "lockstep/detail/standalone_arena.hpp"

namespace lockstep::testing {

/// A random operation. Each test defines the meaning of the fields.
struct Op {
  std::uint32_t kind;
  std::uint64_t key;
  std::uint64_t value;
};

[[nodiscard]] inline std::uint64_t allocated_bytes(StandaloneArena& fixture) {
  return std::as_const(fixture.arena()).header().allocated_bytes;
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
      twin = std::make_unique<StandaloneArena>(capacity_bytes_, log_bytes_);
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
      twin->clear_marks();
      before_.assign(twin->arena().image().begin(), twin->arena().image().end());
      twin->arena().before_write(&state, sizeof state);
      run(state);
      REQUIRE(twin->barrier().raised() == TrapKind::none);
      if (keep) {
        twin->commit();
        require_changes_marked(*twin);
      } else {
        twin->undo();
        REQUIRE(twin->has_image(before_));
      }
    }
    REQUIRE(twins_[1]->has_image(twins_[0]->arena().image()));
  }

  /// Moves the first of the two copies of the state to a new memory address.
  void relocate() {
    auto moved = std::make_unique<StandaloneArena>(twins_[0]->arena().image(), capacity_bytes_, log_bytes_);
    std::swap(twins_[0], moved);
  }

  /// Returns true if nothing is allocated except the State struct itself.
  [[nodiscard]] bool owns_nothing() const { return allocated_bytes(*twins_[0]) == start_bytes_; }

 private:
  void require_changes_marked(StandaloneArena& twin) {
    const std::span<const std::byte> image = twin.arena().image();
    before_.resize(image.size());
    for (std::size_t at = 0; at < image.size(); at += dirty_line_bytes) {
      const bool changed = std::memcmp(&image[at], &before_[at], std::min(dirty_line_bytes, image.size() - at)) != 0;
      if (changed) REQUIRE(twin.is_marked(at));
    }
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
};

}  // namespace lockstep::testing
