// SPDX-License-Identifier: Apache-2.0
#include "runtime/authentication/key_refresher.hpp"

#include <doctest/doctest.h>

#include <random>

namespace lockstep::key_refresher_test {

constexpr std::int64_t second_ns = 1'000'000'000;

/// A provider, a disk and a clock. It checks each effect against the time at which the next download is owed.
struct World {
  bool one_in(std::uint64_t count) { return random() % count == 0; }
  void request() {
    refresher.request();
    is_owed_early = true;
  }
  [[nodiscard]] std::int64_t owed_at_ns() const { return ended_at_ns + (is_owed_early ? 5 : 300) * second_ns; }

  Result<std::string> download() {
    REQUIRE(now_ns >= owed_at_ns());
    is_owed_early = is_down || published == "garbage";
    now_ns += static_cast<std::int64_t>(random() % 11) * second_ns;
    ended_at_ns = now_ns;
    if (!is_owed_early) {
      last_valid = published;
      succeeded_at_ns = now_ns;
    }
    if (one_in(4)) request();
    if (is_down) return fail(ErrorCode::io, "down");
    return published;
  }
  Result<void> install(const std::string& text) {
    REQUIRE(text != installed);
    if (text == "garbage") return fail(ErrorCode::usage, "invalid");
    installed = text;
    return {};
  }
  Result<void> save(const std::string& text) {
    REQUIRE(owns_directory);
    REQUIRE(text != copy);
    if (is_disk_full) {
      save_failed_at_ns = now_ns;
      return fail(ErrorCode::io, "full");
    }
    copy = text;
    return {};
  }

  std::mt19937_64 random;
  std::int64_t now_ns = 0;
  std::int64_t ended_at_ns = -1000 * second_ns;
  std::int64_t succeeded_at_ns = ended_at_ns;
  std::int64_t save_failed_at_ns = ended_at_ns;
  bool is_owed_early = false;
  bool is_down = false;
  bool is_disk_full = false;
  bool owns_directory = false;
  std::string published = "first";
  std::string last_valid;
  std::string installed;
  std::string copy;
  KeyRefresher refresher{"https://issuer.test/jwks",
                         {[this] { return now_ns; }, std::bind_front(&World::download, this),
                          std::bind_front(&World::install, this), std::bind_front(&World::save, this)}};
};

TEST_CASE("keys and their copy follow the provider at a bounded rate, through outages, floods and a full disk") {
  for (std::uint64_t seed = 0; seed != 6; ++seed) {
    CAPTURE(seed);
    World world;
    world.random.seed(seed);
    world.is_down = seed % 2 == 1;
    for (int step = 0; step != 4000; ++step) {
      if (world.one_in(700)) world.is_down = !world.is_down;
      if (world.one_in(700)) world.is_disk_full = !world.is_disk_full;
      if (world.one_in(200)) world.published = world.one_in(6) ? "garbage" : std::to_string(step);
      if (world.one_in(seed < 2 ? 1 : 400)) world.request();
      if (step == 20) {
        world.owns_directory = true;
        world.refresher.allow_saving();
      }
      world.refresher.poll();
      REQUIRE(world.now_ns < world.owed_at_ns());
      REQUIRE(world.installed == world.last_valid);
      REQUIRE(world.refresher.is_stale() == (world.ended_at_ns - world.succeeded_at_ns >= 900 * second_ns));
      if (world.owns_directory && world.now_ns >= world.save_failed_at_ns + 5 * second_ns)
        REQUIRE(world.copy == world.installed);
      world.now_ns += second_ns;
    }
  }
}

}  // namespace lockstep::key_refresher_test
