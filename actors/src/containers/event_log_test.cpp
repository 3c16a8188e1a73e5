// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/event_log.hpp"

#include <doctest/doctest.h>
#include <fmt/format.h>

#include <fstream>

#include "lockstep/detail/digest.hpp"
#include "lockstep/detail/standalone_arena.hpp"
#include "lockstep/detail/units.hpp"
#include "lockstep/state_view.hpp"
#include "lockstep/stream.hpp"
#include "test_messages_generated.h"

namespace lockstep::event_log_test {

struct Root {
  Stream<256, testing::Count> feed;
};

/// Returns an arena whose stream has wrapped. Event N has the type 7, the time 256 + N and the message N.
std::vector<std::byte> image_after(std::int64_t events) {
  StandaloneArena arena;
  auto& log = *::new (arena.arena().at(arena.arena().allocate(sizeof(Root)))) detail::EventLog;
  for (std::int64_t n = 1; n <= events; ++n)
    copy_padded(log.append({sizeof n, 7, 256 + n}, decltype(Root::feed)::retention), object_bytes(n));
  arena.commit();
  return arena.copy_image();
}

TEST_CASE("a stream has the golden layout") {
  const std::vector<std::byte> image = image_after(33);
  std::string hex;
  for (std::size_t i = sizeof(ArenaHeader); i < image.size(); ++i)
    hex += fmt::format("{:02x}{}", std::to_integer<int>(image[i]), i % 16 == 15 ? "\n" : "");
  std::ifstream file("actors/golden/stream.hex");
  CHECK(hex == std::string(std::istreambuf_iterator<char>(file), {}));
}

TEST_CASE("StateView matches events by number, and rejects a corrupt stream") {
  const StateDescriptor descriptor = StateDescriptor::decode(describe_state<Root>().encode()).value();
  const auto view = [&](std::span<const std::byte> bytes) { return StateView(descriptor, bytes, sizeof(ArenaHeader)); };
  std::vector<std::byte> image = image_after(33);
  const std::vector<std::byte> later = image_after(34);
  CHECK(view(image).text(4) == "{feed: {events 27 to 33}}");
  const auto differences = diff(view(image), view(later));
  REQUIRE(differences.size() == 2);
  CHECK(differences[0].path == "feed[27]");
  CHECK(differences[1].text() == R"(feed[34]: none != 00000007 {"hex": "2200000000000000"})");

  int rejected = 0;
  for (std::size_t bit = 8 * sizeof(ArenaHeader); bit < 8 * image.size(); ++bit) {
    image[bit / 8] ^= std::byte{1} << bit % 8;
    try {
      static_cast<void>(view(image).json());
    } catch (const StateError&) {
      ++rejected;
    }
    image[bit / 8] ^= std::byte{1} << bit % 8;
  }
  CHECK(rejected > 200);
}

}  // namespace lockstep::event_log_test
