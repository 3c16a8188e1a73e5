// SPDX-License-Identifier: Apache-2.0
// Runs TPC-C with two warehouses on a standalone node with simulated I/O, and tells callgrind to count that node.

#include <fmt/format.h>
#include <valgrind/callgrind.h>

#include "bench/instructions/simulated_client.hpp"
#include "requests.hpp"
#include "tests/simulator/simulated_node.hpp"

namespace lockstep::bench {
namespace {

class TpccNode {
 public:
  TpccNode() : node_(application<tpcc::Catalog, tpcc::Warehouse>(), nullptr, config(), MemoryDisk(), clock_, nullptr) {
    if (!node_.rejection().empty()) fatal(node_.rejection());
    connection_ = node_.network().connect();
  }

  void populate() {
    tpcc::send_population({}, [this](const auto&... request) {
      send(request...);
      await_replies();
    });
  }
  void start_counting() { is_counted_ = true; }
  /// Runs the next `rounds * in_flight` transactions of the standard mix.
  void serve(std::uint64_t rounds, std::uint64_t in_flight) {
    for (; rounds != 0; --rounds) {
      for (std::uint64_t i = 0; i != in_flight; ++i)
        tpcc::send_input(tpcc::generated::input({}, next_input_++),
                         [this](const auto&... request) { send(request...); });
      await_replies();
    }
  }

 private:
  static NodeConfig config() {
    NodeConfig config;
    config.executors = 1;
    config.journal_pack = false;  // Packing runs on another thread.
    return config;
  }

  template <class M>
  void send(std::type_identity<M>, auto to, const auto&... fields) {
    LoadCommand command(builder_);
    command.ask<M>(to, fields...);
    client_.send(command);
  }
  void await_replies() {
    for (; client_.replied() != client_.sent(); clock_.advance(100'000)) {
      node_.network().client_sends(connection_, client_.take_output());
      while (counted(is_counted_, [this] { return node_.poll(); }) != 0) continue;
      if (node_.node().failed()) fatal(node_.node().failure().message);
      const std::string input = node_.network().client_reads(connection_);
      client_.receive(std::as_bytes(std::span(input)));
    }
  }

  ManualClock clock_{start_ns};
  testing::SimulatedNode node_;
  io::ConnectionId connection_{};
  SimulatedClient client_;
  MessageBuilder builder_{1U << 20U};
  std::uint64_t next_input_ = 0;
  bool is_counted_ = false;
};

}  // namespace
}  // namespace lockstep::bench

int main() {
  constexpr std::uint64_t in_flight = 512;
  constexpr std::uint64_t counted_rounds = 32;
  lockstep::bench::TpccNode node;
  node.populate();
  node.serve(8, in_flight);
  CALLGRIND_START_INSTRUMENTATION;
  node.serve(2, in_flight);
  node.start_counting();
  node.serve(counted_rounds, in_flight);
  CALLGRIND_DUMP_STATS;
  CALLGRIND_STOP_INSTRUMENTATION;
  fmt::print("{}\n", counted_rounds * in_flight);
}
