// SPDX-License-Identifier: Apache-2.0
#pragma once

/// An arena on Box2D 2.4, with two goals, a ball, a pyramid of crates and the players' pods. It stands for a studio's
/// existing code, so it includes nothing from lockstep. Units are metres, seconds and radians, and y points up.

#include <box2d/box2d.h>

#include <array>
#include <cstdint>
#include <map>
#include <optional>

namespace studio {

/// The pods have the ids below max_players. The ball and the crates follow.
using BodyId = std::uint32_t;
inline constexpr BodyId max_players = 6;
inline constexpr BodyId ball_id = max_players;

inline constexpr int steps_per_second = 30;
inline constexpr float goal_line = 20;
inline constexpr float blast_radius = 4;

/// Returns the direction of the goal that a player attacks. Even ids form team 0, which plays to the right.
constexpr float attack_direction(BodyId player) {
  return player % 2 == 0 ? 1 : -1;
}

struct Controls {
  float x = 0;  ///< The thrust, from -1 to 1.
  float y = 0;
  bool blast = false;  ///< Pushes away every body within blast_radius.
};

/// All that Box2D lets a program read and set. It lacks the contacts, their impulses and the sleep timers.
struct SavedBody {
  BodyId id = 0;
  b2Vec2 position{0, 0};
  b2Vec2 velocity{0, 0};
  float angle = 0;
  float spin = 0;
  bool is_awake = true;
};

class World {
 public:
  World() {
    // The right wall from the top. The left one is its mirror image.
    const std::array<b2Vec2, 7> wall{{{16, 20}, {20, 16}, {20, 12}, {23, 12}, {23, 5.5}, {20, 5}, {14, 0}}};
    std::array<b2Vec2, 14> outline;
    for (std::size_t i = 0; i < wall.size(); ++i) {
      outline[i] = wall[i];
      outline[outline.size() - 1 - i] = {-wall[i].x, wall[i].y};
    }
    b2ChainShape shape;
    shape.CreateLoop(outline.data(), outline.size());
    const b2BodyDef ground;
    world_.CreateBody(&ground)->CreateFixture(&shape, 0);
  }
  World(const World&) = delete;
  World& operator=(const World&) = delete;

  /// Removes all bodies, stacks the pyramid, and puts the ball on its top.
  void reset() {
    constexpr int rows = 10;
    while (!bodies_.empty()) remove(bodies_.begin()->first);
    BodyId id = ball_id;
    add({.id = id++, .position = {0, 9.3F}});
    for (int row = 0; row < rows; ++row) {
      const float y = 0.42F + 0.82F * static_cast<float>(row);
      for (int column = row + 1 - rows; column < rows - row; column += 2)
        add({.id = id++, .position = {0.42F * static_cast<float>(column), y}});
    }
  }

  /// Sets a pod's controls for the next step. A new pod appears in front of its own goal.
  void steer(BodyId player, const Controls& controls) {
    constexpr std::array<float, max_players / 2> heights{8.5, 12, 5};
    if (!bodies_.contains(player))
      add({.id = player, .position = {-15 * attack_direction(player), heights.at(player / 2)}});
    b2Body& pod = *bodies_.at(player);
    b2Vec2 thrust(controls.x, controls.y);
    if (thrust.Length() > 1) thrust.Normalize();
    accelerate(pod, pod_acceleration / steps_per_second * thrust);
    if (controls.blast) blast(pod);
  }

  /// Takes two half steps, which keep a tall stack stable.
  void step() {
    for (int half = 0; half < 2; ++half) world_.Step(0.5F / steps_per_second, 8, 3);
  }

  /// Returns the team that has scored, if the whole ball is behind a goal line.
  [[nodiscard]] std::optional<std::uint8_t> scorer() const {
    const float x = bodies_.at(ball_id)->GetPosition().x;
    if (b2Abs(x) < goal_line + radius) return std::nullopt;
    return x > 0 ? 0 : 1;
  }

  [[nodiscard]] const std::map<BodyId, b2Body*>& bodies() const { return bodies_; }

  /// Calls visit(SavedBody) for each body. add() restores one.
  void save(auto visit) const {
    for (const auto& [id, body] : bodies_)
      visit(SavedBody{id, body->GetPosition(), body->GetLinearVelocity(), body->GetAngle(), body->GetAngularVelocity(),
                      body->IsAwake()});
  }

  void add(const SavedBody& saved) {
    const Material& material = saved.id < ball_id ? pod_material : saved.id == ball_id ? ball_material : crate_material;
    b2BodyDef body;
    body.type = b2_dynamicBody;
    body.position = saved.position;
    body.linearVelocity = saved.velocity;
    body.angle = saved.angle;
    body.angularVelocity = saved.spin;
    body.awake = saved.is_awake;
    body.gravityScale = material.gravity_scale;
    body.linearDamping = material.damping;
    body.angularDamping = material.damping;

    b2CircleShape circle;
    circle.m_radius = radius;
    b2PolygonShape box;
    box.SetAsBox(0.4F, 0.4F);
    b2FixtureDef fixture;
    fixture.shape = &circle;
    if (saved.id > ball_id) fixture.shape = &box;
    fixture.density = material.density;
    fixture.restitution = material.restitution;
    fixture.friction = 0.5F;

    bodies_[saved.id] = world_.CreateBody(&body);
    bodies_[saved.id]->CreateFixture(&fixture);
  }

  /// Does nothing if there is no such body.
  void remove(BodyId id) {
    if (const auto entry = bodies_.extract(id)) world_.DestroyBody(entry.mapped());
  }

 private:
  struct Material {
    float density, restitution, gravity_scale, damping;
  };
  static constexpr Material pod_material{.density = 3, .restitution = 0.2F, .gravity_scale = 0, .damping = 3};
  static constexpr Material ball_material{.density = 0.7F, .restitution = 0.7F, .gravity_scale = 0.5, .damping = 0.35F};
  static constexpr Material crate_material{.density = 0.4F, .restitution = 0, .gravity_scale = 1, .damping = 0.1F};
  static constexpr float radius = 1;  // Of the ball and of a pod.
  static constexpr float pod_acceleration = 45;
  static constexpr float blast_speed = 14;

  static void accelerate(b2Body& body, b2Vec2 velocity) {
    body.ApplyLinearImpulseToCenter(body.GetMass() * velocity, true);
  }

  void blast(const b2Body& pod) {
    for (const auto& [id, body] : bodies_) {
      b2Vec2 away = body->GetPosition() - pod.GetPosition();
      const float distance = away.Normalize();
      if (id > ball_id) away.y = b2Abs(away.y) + 0.25F;  // Crates fly up, even from the floor.
      if (body != &pod && distance < blast_radius) accelerate(*body, blast_speed * away);
    }
  }

  b2World world_{b2Vec2(0, -10)};
  std::map<BodyId, b2Body*> bodies_;
};

}  // namespace studio
