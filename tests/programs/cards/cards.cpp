// SPDX-License-Identifier: Apache-2.0
#include <lockstep/run.hpp>

#include "faults.hpp"
#include "issuer.hpp"
#include "road.hpp"

namespace {

/// Generates purchases at 09:00 UTC. The environment variable EVENT replaces request 500 with a purchase at 15:30 UTC
/// ("afternoon") or with a Fault of that name.
void load(std::uint64_t index, lockstep::LoadCommand& command) {
  constexpr std::int64_t morning_s = 1'767'776'400;
  constexpr std::int64_t afternoon_s = 1'767'799'800;
  const char* const event = index == 500 ? std::getenv("EVENT") : nullptr;
  if (event != nullptr && std::string_view(event) != "afternoon")
    return command.ask<cards::Fault>(lockstep::ref<cards::Faults>(1), std::string_view(event));
  const std::uint64_t card = index * 7919 % 100'003;
  command.ask<cards::Purchase>(lockstep::ref<cards::Issuer>(card % 16), card,
                               static_cast<std::int64_t>(100 + index % 900),
                               event == nullptr ? morning_s : afternoon_s);
}

}  // namespace

int main(int argc, char** argv) {
  return lockstep::run<cards::Issuer, cards::Faults, cards::Road>(argc, argv, {.load = load, .release = CARDS_RELEASE});
}
