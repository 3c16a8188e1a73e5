// SPDX-License-Identifier: Apache-2.0
// Runs three members with default settings on simulated I/O, and tells callgrind to count one of them.

#include <fmt/format.h>
#include <valgrind/callgrind.h>

#include <algorithm>
#include <deque>
#include <string>
#include <string_view>

#include "base/text.hpp"
#include "bench/instructions/workload.hpp"
#include "bench/support/fatal.hpp"
#include "clients/cpp/session.hpp"
#include "tests/simulator/simulated_node.hpp"

namespace lockstep::bench {
namespace {

class Cluster {
 public:
  Cluster() {
    fabric_.set_delay_us(1);
    for (std::uint32_t i = 0; i < 3; ++i) {
      NodeConfig config;
      config.executors = 1;
      config.journal_pack = false;  // Packing runs on another thread.
      config.cluster_node = i + 1;
      config.cluster_name = "counted";
      config.cluster_members = "1=10.0.0.1:7100 2=10.0.0.2:7100 3=10.0.0.3:7100";
      config.cluster_bootstrap = true;
      config.make_engine = [i](consensus::RaftOptions options) {
        options.seed = i + 1;
        return consensus::make_raft_engine(options);
      };
      const auto& node = nodes_.emplace_back(workload_.application, nullptr, config, MemoryDisk(i + 1), clock_,
                                             &fabric_.plug_in(i, fmt::format("10.0.0.{}:7100", i + 1)));
      if (!node.rejection().empty()) fatal(node.rejection());
    }
    const auto leads = [](testing::SimulatedNode& each) { return each.node().consensus_status()->settled; };
    while (std::ranges::none_of(nodes_, leads)) step();
    leader_ = static_cast<std::size_t>(std::ranges::find_if(nodes_, leads) - nodes_.begin());
    connection_ = nodes_[leader_].network().connect();
    session_.prepare_request({});
    session_.on_connected();
  }

  void count(bool leader) { counted_ = &nodes_[leader ? leader_ : (leader_ + 1) % nodes_.size()]; }

  /// Sends `requests` in a closed loop, and waits for their replies.
  void serve(std::uint64_t requests, std::uint64_t in_flight) {
    testing::FakeNetwork& network = nodes_[leader_].network();
    for (const std::uint64_t end = sent_ + requests; replied_ != end; step()) {
      const std::string input = network.client_reads(connection_);
      for (auto rest = std::as_bytes(std::span(input)); !rest.empty();) rest = rest.subspan(receive(rest));
      if (!session_.is_connected()) fatal(session_.error().message);
      for (; sent_ != end && sent_ - replied_ != in_flight && session_.can_request(); ++sent_) {
        LoadCommand command(builder_);
        workload_.request(sent_, command);
        session_.send({.kind = wire::FrameKind::request,
                       .message_type = command.message_type(),
                       .actor_type = command.to().type,
                       .key = command.to().key},
                      command.payload());
      }
      network.client_sends(connection_, session_.output());
      session_.on_written(session_.output().size(), {});
    }
  }

 private:
  std::size_t receive(std::span<const std::byte> bytes) {
    const std::span<std::byte> space = session_.input_space();
    const std::size_t taken = std::min(space.size(), bytes.size());
    std::ranges::copy(bytes.first(taken), space.begin());
    session_.on_read(taken, {});
    for (; const auto response = session_.next_response(); ++replied_)
      if (response->kind != client::Response::Kind::reply) fatal(response->to_error().message);
    return taken;
  }

  /// Polls each node until it is idle, as its thread does after a wakeup.
  void step() {
    for (testing::SimulatedNode& node : nodes_) {
      if (&node == counted_) {
        CALLGRIND_TOGGLE_COLLECT;
      }
      while (node.poll() != 0) {
      }
      if (&node == counted_) {
        CALLGRIND_TOGGLE_COLLECT;
      }
      if (node.node().failed()) fatal(node.node().failure().message);
    }
    clock_.advance(100'000);
  }

  const CountedWorkload workload_ = bank_workload();
  ManualClock clock_{1'800'000'000'000'000'000};
  testing::PeerFabric fabric_{clock_, 1};
  std::deque<testing::SimulatedNode> nodes_;
  std::size_t leader_ = 0;
  const testing::SimulatedNode* counted_ = nullptr;
  io::ConnectionId connection_{};
  client::Session session_;
  MessageBuilder builder_{4096};
  std::uint64_t sent_ = 0;
  std::uint64_t replied_ = 0;
};

}  // namespace
}  // namespace lockstep::bench

int main(int argc, char** argv) {
  using namespace lockstep;
  const std::string_view role = argc == 3 ? argv[1] : "";
  const std::uint64_t in_flight = argc == 3 ? parse_decimal<std::uint64_t>(argv[2]).value_or(0) : 0;
  if ((role != "leader" && role != "follower") || in_flight == 0)
    bench::fatal("usage: served_cluster (leader | follower) IN_FLIGHT");
  const std::uint64_t requests = std::min<std::uint64_t>(2048 * in_flight, 32'768);
  bench::Cluster cluster;
  cluster.serve(300'000, 1024);
  CALLGRIND_START_INSTRUMENTATION;
  cluster.serve(requests / 8, in_flight);
  cluster.count(role == "leader");
  cluster.serve(requests, in_flight);
  CALLGRIND_DUMP_STATS;
  CALLGRIND_STOP_INSTRUMENTATION;
  fmt::print("{}\n", requests);
}
