// SPDX-License-Identifier: Apache-2.0
#pragma once

/// One match. The seats, the score and the rules are ordinary state, and the physics is a hosted object. A Steer only
/// changes a seat, and the next Tick applies all seats in one Step. So no client can make the physics run more often.

#include <lockstep/actor.hpp>

#include <algorithm>
#include <chrono>
#include <cmath>
#include <cstdint>
#include <vector>

#include "bot.hpp"
#include "game_generated.h"
#include "physics.hpp"

namespace game {

struct Seat {
  std::uint64_t session = 0;  ///< 0 unless a person has the seat.
  lockstep::Principal principal = 0;
  studio::Controls controls{};
  std::uint32_t recharge_ticks = 0;  ///< Until the next blast is possible.
};

struct Room {
  static constexpr auto name = "game.Room";
  using Accepts = lockstep::Accepts<lockstep::ForUsers<Join, Steer, Look>>;
  using Receives = lockstep::Receives<Tick, Leave>;
  using Creates = lockstep::Creates<Join>;
  using Keys = lockstep::Keys<1, 32>;  // Each open room takes CPU time.
  static constexpr lockstep::Exemption exemptions[] = {
      lockstep::allow_library("box2d", "every member has the same builds of Box2D and libm"),
      lockstep::allow_call("gettimeofday", "b2Timer::*", "only Box2D's profiler uses the time"),
  };

  static constexpr std::uint32_t ticks_per_second = studio::steps_per_second;
  static constexpr std::uint32_t ticks_per_blast = 40;
  static constexpr std::uint32_t winning_score = 5;
  static constexpr std::uint32_t no_seat = studio::max_players;
  static constexpr int max_seats_per_user = 4;

  lockstep::Hosted<Physics> physics;
  lockstep::Array<Seat, studio::max_players> seats{};
  lockstep::Array<std::uint32_t, 2> score{};
  std::uint32_t tick = 0;
  std::uint32_t ticks_left = 0;  ///< Of the phase, or 0 if it has no fixed length.
  Phase phase = Phase::Waiting;
  std::uint8_t scorer = 0;  ///< The team of the last goal.

  void on(const Join&, lockstep::Context& cx) {
    if (cx.session() == 0) return cx.refuse<Refused>(Reason::NoSession);
    if (const std::uint32_t own = seat_of(cx.session()); own != no_seat) return cx.reply<Joined>(own);
    const std::uint32_t seat = free_seat();
    if (seat == no_seat) return cx.refuse<Refused>(Reason::RoomFull);
    const auto held = std::ranges::count(seats, cx.principal(), &Seat::principal);
    if (lockstep::is_user(cx.principal()) && held >= max_seats_per_user)
      return cx.refuse<Refused>(Reason::TooManySeats);

    if (is_empty()) {
      physics.apply(cx, Reset{});
      cx.every<Tick>(lockstep::Duration(std::chrono::seconds(1)) / ticks_per_second);
    }
    seats[seat] = {.session = cx.session(), .principal = cx.principal()};
    cx.at_session_end<Leave>(seat);
    cx.reply<Joined>(seat);
  }

  void on(const Leave& m, lockstep::Context& cx) {
    seats[m.seat()] = {};
    if (is_empty()) cx.stop();
  }

  void on(const Steer& m, lockstep::Context& cx) {
    const std::uint32_t seat = seat_of(cx.session());
    if (cx.session() == 0 || seat == no_seat) return cx.refuse<Refused>(Reason::NotInRoom);
    const bool is_valid = std::abs(m.x()) <= 1 && std::abs(m.y()) <= 1;  // False for NaN.
    if (!is_valid) return cx.refuse<Refused>(Reason::InvalidThrust);
    studio::Controls& controls = seats[seat].controls;
    controls = {.x = m.x(), .y = m.y(), .blast = controls.blast || m.blast()};
    if (phase == Phase::Waiting) enter(Phase::Playing);
  }

  void on(const Tick&, lockstep::Context& cx) {
    tick += 1;
    if (ticks_left != 0 && --ticks_left == 0) end_phase(cx);
    Step step;
    for (std::uint32_t seat = 0; seat < no_seat; ++seat)
      if (is_person(seat) || is_bot(seat)) step.pods[seat] = {true, take_controls(seat, cx)};
    physics.apply(cx, step);

    if (const auto team = physics->world.scorer(); team && phase == Phase::Playing) {
      scorer = *team;
      score[scorer] += 1;
      enter(score[scorer] == winning_score ? Phase::Won : Phase::Goal, 3 * ticks_per_second);
    }
  }

  void on(const Look&, lockstep::Query& q) const {
    std::vector<Player> players;
    std::vector<Pose> poses;
    for (const auto& [id, body] : physics->world.bodies()) {
      poses.emplace_back(id, body->GetPosition().x, body->GetPosition().y, body->GetAngle());
      if (id >= studio::max_players) continue;
      const float charge = 1 - static_cast<float>(seats[id].recharge_ticks) / ticks_per_blast;
      players.emplace_back(id, seats[id].controls.x, seats[id].controls.y, charge, !is_person(id));
    }
    q.reply<Frame>(tick, phase, ticks_left, score, scorer, players, poses);
  }

  void invariants(lockstep::Invariants& check) const {
    check("an empty room has stopped", !is_empty());
    check("a match ends at the winning score", phase == Phase::Won || std::ranges::max(score) < winning_score);
  }

 private:
  [[nodiscard]] bool is_person(std::uint32_t seat) const { return seats[seat].session != 0; }
  /// A bot takes the empty seat opposite a person, so the teams have equal sizes.
  [[nodiscard]] bool is_bot(std::uint32_t seat) const { return !is_person(seat) && is_person(seat ^ 1U); }
  [[nodiscard]] bool is_empty() const {
    return std::ranges::all_of(seats, [](const Seat& seat) { return seat.session == 0; });
  }
  [[nodiscard]] std::uint32_t seat_of(std::uint64_t session) const {
    return static_cast<std::uint32_t>(std::ranges::find(seats, session, &Seat::session) - seats.begin());
  }
  [[nodiscard]] std::uint32_t free_seat() const {
    for (std::uint32_t seat = 0; seat < no_seat; ++seat)
      if (is_bot(seat)) return seat;
    return seat_of(0);
  }

  /// Returns what a pod does in this tick. A bot reacts only in one of three ticks, at random.
  studio::Controls take_controls(std::uint32_t number, lockstep::Context& cx) {
    Seat& seat = seats[number];
    if (is_bot(number) && cx.random_below(3) == 0)
      seat.controls = phase == Phase::Playing ? studio::bot_controls(physics->world, number) : studio::Controls{};
    const bool is_held = phase == Phase::Waiting || phase == Phase::Countdown;
    studio::Controls controls = is_held ? studio::Controls{} : seat.controls;
    seat.controls.blast = false;
    if (seat.recharge_ticks != 0) {
      seat.recharge_ticks -= 1;
      controls.blast = false;
    }
    if (controls.blast) seat.recharge_ticks = ticks_per_blast;
    return controls;
  }

  void enter(Phase next, std::uint32_t ticks = 0) {
    phase = next;
    ticks_left = ticks;
  }

  void end_phase(lockstep::Context& cx) {
    if (phase == Phase::Countdown) return enter(Phase::Playing);
    physics.apply(cx, Reset{});
    if (phase == Phase::Goal) return enter(Phase::Countdown, 3 * ticks_per_second / 2);
    score = {};
    enter(Phase::Waiting);
  }
};

}  // namespace game
