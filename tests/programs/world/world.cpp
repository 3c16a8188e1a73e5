// SPDX-License-Identifier: Apache-2.0
// Hosts the world of examples/game. Requests step it instead of a timer, so a test can repeat a run exactly.
#include <lockstep/run.hpp>

#include <vector>

#include "world_generated.h"
#if WORLD_RELEASE == 1
#include "examples/game/bot.hpp"
#include "examples/game/physics.hpp"
#else
#include "second_bot.hpp"
#include "second_physics.hpp"
#endif

namespace world {

struct Arena {
  static constexpr auto name = "world.Arena";
  using Accepts = lockstep::Accepts<Advance, Look>;

  lockstep::Hosted<game::Physics> physics;
  lockstep::Array<std::uint32_t, 2> goals{};
  std::uint32_t steps = 0;

  void start(lockstep::Context& cx) { physics.apply(cx, game::Reset{}); }

  void on(const Advance& m, lockstep::Context& cx) {
    for (const std::uint32_t end = steps + m.steps(); steps < end; ++steps) {
      game::Step step;
      for (studio::BodyId id = 0; id < m.bots(); ++id) step.pods[id] = {true, studio::bot_controls(physics->world, id)};
      physics.apply(cx, step);
      if (const auto team = physics->world.scorer()) {
        goals[*team] += 1;
        physics.apply(cx, game::Reset{});
      }
    }
  }

  void on(const Look&, lockstep::Query& q) const {
    std::vector<Position> bodies;
    physics->world.save([&](const studio::SavedBody& body) { bodies.emplace_back(body.position.x, body.position.y); });
    q.reply<View>(steps, goals, bodies);
  }
};

}  // namespace world

int main(int argc, char** argv) {
  const lockstep::Program program{.release = WORLD_RELEASE};
  return lockstep::run<world::Arena>(argc, argv, program);
}
