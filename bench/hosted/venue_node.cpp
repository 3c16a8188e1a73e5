// SPDX-License-Identifier: Apache-2.0
// examples/venue in two releases, with a workload. The environment variable FIRST_ID numbers its orders, which all
// rest. If CANCELS is set, each second request cancels the order before it.
#include <fmt/format.h>

#include <cstdlib>
#include <lockstep/run.hpp>

#include "venue.hpp"

namespace {

void send_order(std::uint64_t index, lockstep::LoadCommand& command) {
  static const char* const first_id = std::getenv("FIRST_ID");
  static const bool cancels = std::getenv("CANCELS") != nullptr;
  const auto book = lockstep::ref<venue::Book>(1);
  const std::uint64_t id = index + (first_id == nullptr ? 1 : std::strtoull(first_id, nullptr, 10));
  if (cancels && index % 2 == 1) return command.ask<venue::Cancel>(book, id - 1);

  const bool sells = id % 4 < 2;
  const auto distance = static_cast<std::int64_t>(1 + id * 7919 % 997);
  command.ask<venue::Add>(book, id, fmt::format("a{}", id % 1000), sells, 10'000 + (sells ? distance : -distance), 10U,
                          0U, false);
}

}  // namespace

int main(int argc, char** argv) {
  return lockstep::run<venue::Book, venue::Account>(argc, argv, {.load = send_order, .release = VENUE_RELEASE});
}
