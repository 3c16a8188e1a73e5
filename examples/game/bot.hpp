// SPDX-License-Identifier: Apache-2.0
#pragma once

#include "world.hpp"

namespace studio {

/// Plays for a pod. The bot flies around the ball until it is behind it, and then pushes it towards the goal.
inline Controls bot_controls(const World& world, BodyId player) {
  constexpr float max_thrust = 0.65F;  // A person can outrun the bot.
  constexpr float foresight_s = 0.25F;
  if (!world.bodies().contains(player)) return {};
  const b2Body& pod = *world.bodies().at(player);
  const b2Body& ball = *world.bodies().at(ball_id);

  b2Vec2 aim = b2Vec2((goal_line + 2) * attack_direction(player), 9.5) - ball.GetPosition();
  aim.Normalize();
  b2Vec2 to_ball = ball.GetPosition() - pod.GetPosition();
  const float distance = to_ball.Normalize();
  const float alignment = b2Dot(aim, to_ball);  // 1 behind the ball, and -1 in front of it.

  b2Vec2 target = ball.GetPosition() + foresight_s * ball.GetLinearVelocity();
  const bool passes_below = to_ball.y > 0 && target.y > 7;
  target -= (alignment > 0.8F ? 1.0F : 3.0F) * aim;
  if (alignment < 0) target.y += passes_below ? -4.0F : 4.0F;

  b2Vec2 thrust = target - pod.GetPosition() - foresight_s / 2 * pod.GetLinearVelocity();
  thrust.Normalize();
  thrust *= max_thrust;
  const bool is_stuck = pod.GetLinearVelocity().Length() < 0.5F;
  return {.x = thrust.x, .y = thrust.y, .blast = distance < blast_radius - 1 && (alignment > 0.85F || is_stuck)};
}

}  // namespace studio
