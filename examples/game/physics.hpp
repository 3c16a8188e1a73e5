// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The adapter that lets an actor host a studio::World (docs/guides/existing-code.md).

#include <lockstep/actor.hpp>

#include <bit>
#include <cstdint>

#include "world.hpp"

LOCKSTEP_FIELDS(b2Vec2, x, y);

namespace game {

struct Reset {};

struct Step {
  struct Pod {
    bool is_present = false;
    studio::Controls controls{};
  };
  lockstep::Array<Pod, studio::max_players> pods{};
};

struct Physics {
  using Saved = lockstep::Vector<studio::SavedBody>;
  using Changes = lockstep::Changes<Reset, Step>;
  /// Box2D cannot save its contacts.
  static constexpr auto save_mode = lockstep::SaveMode::lossy;
  /// A step is small but slow, so this limits the time of a rebuild.
  static constexpr int changes_per_save = 5 * studio::steps_per_second;

  explicit Physics(const Saved& saved) {
    for (const studio::SavedBody& body : saved) world.add(body);
  }
  void save(Saved& saved) const {
    world.save([&](const studio::SavedBody& body) { saved.push_back(body); });
  }

  void apply(const Reset&) { world.reset(); }
  void apply(const Step& step) {
    for (studio::BodyId id = 0; id < studio::max_players; ++id) {
      if (step.pods[id].is_present) {
        world.steer(id, step.pods[id].controls);
      } else {
        world.remove(id);
      }
    }
    world.step();
  }

  [[nodiscard]] std::uint64_t checksum() const {
    std::uint64_t sum = 0;
    for (const auto& [id, body] : world.bodies()) sum = sum * 31 + std::bit_cast<std::uint64_t>(body->GetPosition());
    return sum;
  }

  studio::World world;
};

}  // namespace game
