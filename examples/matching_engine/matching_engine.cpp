// SPDX-License-Identifier: Apache-2.0
#include <lockstep/run.hpp>

#include "commands.hpp"
#include "exchange.hpp"
#include "order_flow.hpp"

namespace {

/// Generates the `bench` workload: 64 books with independent order flows.
void load(std::uint64_t index, lockstep::LoadCommand& command) {
  constexpr std::uint64_t books = 64;
  const std::uint64_t symbol = index % books;
  const auto book = lockstep::ref<matching::OrderBook>(std::to_string(symbol));
  matching::as_request(matching::OrderFlow(symbol).at(index / books),
                       [&]<class M>(const auto&... fields) { command.ask<M>(book, fields...); });
}

constexpr lockstep::ProgramCommand commands[] = {
    {"import", "Send a LOBSTER message file to a node's book", matching::import_command},
    {"generate", "Write a synthetic LOBSTER message file", matching::generate_command},
    {"depth", "Print the best prices of a node's book", matching::depth_command},
};

}  // namespace

int main(int argc, char** argv) {
  return lockstep::run<matching::OrderBook, matching::Account, matching::Exchange>(
      argc, argv, {.load = load, .commands = commands});
}
