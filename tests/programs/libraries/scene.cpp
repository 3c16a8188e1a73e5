// SPDX-License-Identifier: Apache-2.0
// An application whose state has the value types of glm, Eigen and Box2D, and whose handlers call Box2D and Abseil.
// libraries_test.py builds it with the installed SDK.

#include <box2d/box2d.h>
#include <sys/time.h>

#include <Eigen/Core>
#include <glm/glm.hpp>
#include <lockstep/actor.hpp>
#include <lockstep/run.hpp>

#include "abseil_tables.hpp"
#include "scene_generated.h"

LOCKSTEP_FIELDS(glm::vec2, x, y);
LOCKSTEP_FIELDS(b2Vec2, x, y);
LOCKSTEP_FIELDS(Eigen::Vector3f, x(), y(), z());

LOCKSTEP_FIELDS(b2Rot, s, c);
LOCKSTEP_FIELDS(b2Transform, p, q);
LOCKSTEP_FIELDS(glm::ivec2, x, y);
LOCKSTEP_FIELDS(glm::mat2, operator[](0), operator[](1));
LOCKSTEP_FIELDS(Eigen::Vector2i, x(), y());

namespace scene {

struct Tile {
  glm::ivec2 cell{0, 0};
  Eigen::Vector2i region{0, 0};
  b2Vec2 slope{0, 0};
};

struct ClockReader final : b2QueryCallback {
  bool ReportFixture(b2Fixture*) override {
    timeval now{};
    gettimeofday(&now, nullptr);
    return now.tv_sec == 0;
  }
};

b2Transform drop_ball(bool reads_clock) {
  b2World world({0, -8});
  b2BodyDef definition;
  definition.type = b2_dynamicBody;
  b2Body* const ball = world.CreateBody(&definition);
  b2CircleShape circle;
  circle.m_radius = 1;
  ball->CreateFixture(&circle, 1);
  world.Step(0.25F, 8, 3);
  ClockReader reader;
  if (reads_clock) world.QueryAABB(&reader, {{-9, -9}, {9, 9}});
  return ball->GetTransform();
}

struct Scene {
  static constexpr auto name = "scene";
  using Accepts = lockstep::Accepts<Step>;
  static constexpr lockstep::Exemption exemptions[] = {
      lockstep::allow_library("box2d", "every member has the same build of Box2D"),
      lockstep::allow_call("gettimeofday", "b2Timer::*", "only Box2D's profiler uses the time"),
  };

  glm::vec2 wind;
  glm::mat2 turn{2};
  Eigen::Vector3f origin;
  b2Transform ball;
  lockstep::Vector<Eigen::Vector3f> points;
  lockstep::Ring<b2Vec2> trail;
  lockstep::Pool<glm::vec2> sparks;
  lockstep::Optional<b2Vec2> target;
  lockstep::Array<Eigen::Vector3f, 2> corners;
  lockstep::HashMap<Eigen::Vector2i, b2Vec2> forces;
  lockstep::Table<&Tile::cell, lockstep::Index<"region", &Tile::region>> tiles;

  void on(const Step& m, lockstep::Context&) {
    wind += turn * glm::vec2(1, 2);
    ball = drop_ball(m.reads_clock());
    points.emplace_back() += origin + Eigen::Vector3f(1, 2, 3);
    trail.emplace_back();
    sparks.insert(wind);
    target.emplace();
    corners[1] = points.back();
    forces[{1, 2}] += ball.p;
    tiles.insert({.cell = {3, 4}, .region = {5, 6}});
  }
};

/// Accepts another library, so its use of Box2D is reported.
struct Strict {
  static constexpr auto name = "strict";
  using Accepts = lockstep::Accepts<Step>;
  static constexpr lockstep::Exemption exemptions[] = {lockstep::allow_library("absl", "lookups are deterministic")};

  int first = 0;

  void on(const Step&, lockstep::Context&) {
    drop_ball(false);
    absl::flat_hash_map<int, int> counts;
    ++counts[first];
    for (const auto& entry : counts) first = entry.first;
  }
};

}  // namespace scene

int main(int argc, char** argv) {
  return lockstep::run<scene::Scene, scene::Strict>(argc, argv);
}
