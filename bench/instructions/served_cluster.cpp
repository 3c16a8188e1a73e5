// SPDX-License-Identifier: Apache-2.0
// Runs nodes on simulated I/O, and tells callgrind to count one node or one of its threads.

#include <fmt/format.h>
#include <sys/socket.h>
#include <valgrind/callgrind.h>

#include <algorithm>
#include <deque>
#include <string>
#include <string_view>

#include "base/ipc_channel.hpp"
#include "base/text.hpp"
#include "bench/instructions/simulated_client.hpp"
#include "bench/instructions/workload.hpp"
#include "bench/support/fatal.hpp"
#include "runtime/core/runner.hpp"
#include "tests/simulator/simulated_node.hpp"

namespace lockstep::bench {
namespace {

ServedWorkload workload_named(std::string_view name) {
  if (name == "wallets") return payment_workload();
  if (name == "ledger") return ledger_workload();
  if (name != "bank") fatal(fmt::format("unknown application '{}'; use bank, wallets or ledger", name));
  const CountedWorkload bank = bank_workload();
  return {bank.application, bank.request};
}

/// A client that sends a workload's requests in a closed loop.
class Load : public SimulatedClient {
 public:
  explicit Load(const ServedWorkload& workload, std::string_view name = "")
      : workload_(workload), workload_name_(name) {}

  [[nodiscard]] const Application& application() const { return workload_.application; }

  /// Returns the bytes of the requests that may follow now, up to number `end`.
  [[nodiscard]] std::string send_until(std::uint64_t end, std::uint64_t in_flight) {
    while (sent() != end && sent() - replied() != in_flight && can_send()) {
      LoadCommand command(builder_, workload_name_);
      workload_.request(sent(), command);
      send(command);
    }
    return take_output();
  }

 private:
  ServedWorkload workload_;
  std::string_view workload_name_;
  MessageBuilder builder_{4096 * workload_.batch};
};

/// Three members with default settings. For Role::sequencer, they have two perimeters and two executors on threads of
/// their own, and the client uses the second perimeter.
class Cluster {
 public:
  enum class Role { leader, follower, sequencer };

  Cluster(Role role, const ServedWorkload& workload) : role_(role), load_(workload) {
    fabric_.set_delay_us(1);
    for (std::uint32_t i = 0; i < 3; ++i) {
      NodeConfig config;
      config.executors = config.perimeters = role == Role::sequencer ? 2 : 1;
      config.has_clients_on_all_threads = true;
      config.journal_pack = false;  // Packing runs on another thread.
      config.cluster_node = i + 1;
      config.cluster_name = "counted";
      config.cluster_members = "1=10.0.0.1:7100 2=10.0.0.2:7100 3=10.0.0.3:7100";
      config.cluster_bootstrap = true;
      config.make_engine = [i](consensus::RaftOptions options) {
        options.seed = i + 1;
        return consensus::make_raft_engine(options);
      };
      const auto& node = nodes_.emplace_back(load_.application(), nullptr, config, MemoryDisk(i + 1), clock_,
                                             &fabric_.plug_in(i, fmt::format("10.0.0.{}:7100", i + 1)));
      if (!node.rejection().empty()) fatal(node.rejection());
    }
    const auto leads = [](testing::SimulatedNode& each) { return each.node().consensus_status()->settled; };
    while (std::ranges::none_of(nodes_, leads)) step();
    leader_ = static_cast<std::size_t>(std::ranges::find_if(nodes_, leads) - nodes_.begin());
    connection_ = network().connect();
  }

  void start_counting() { counted_ = &nodes_[role_ == Role::follower ? (leader_ + 1) % nodes_.size() : leader_]; }

  void serve(std::uint64_t requests, std::uint64_t in_flight) {
    for (const std::uint64_t end = load_.sent() + requests; load_.replied() != end; step()) {
      const std::string input = network().client_reads(connection_);
      load_.receive(std::as_bytes(std::span(input)));
      network().client_sends(connection_, load_.send_until(end, in_flight));
    }
  }

 private:
  [[nodiscard]] testing::FakeNetwork& network() { return nodes_[leader_].network(1); }

  /// Polls each node until it is idle, as its threads do after a wakeup.
  void step() {
    for (testing::SimulatedNode& node : nodes_) {
      while (poll(node) != 0) continue;
      if (node.node().failed()) fatal(node.node().failure().message);
    }
    clock_.advance(100'000);
  }
  int poll(testing::SimulatedNode& node) {
    if (role_ != Role::sequencer) return counted(&node == counted_, [&] { return node.poll(); });
    const auto runners = node.node().runners();
    int done = counted(&node == counted_, [&] { return runners[0]->poll(); });
    for (const auto& runner : runners.subspan(1)) done += runner->poll();
    return done;
  }

  Role role_;
  Load load_;
  ManualClock clock_{start_ns};
  testing::PeerFabric fabric_{clock_, 1};
  std::deque<testing::SimulatedNode> nodes_;
  std::size_t leader_ = 0;
  const testing::SimulatedNode* counted_ = nullptr;
  io::ConnectionId connection_{};
};

/// A standalone node with durability `none`, and a client that makes deposits over shared memory. Counts the polls
/// from the one that finds a request until its reply is in the ring.
class SharedMemoryNode {
 public:
  explicit SharedMemoryNode(const ServedWorkload& workload)
      : load_(workload, "deposits"), node_(load_.application(), nullptr, config(), MemoryDisk(), clock_, nullptr) {
    if (!node_.rejection().empty()) fatal(node_.rejection());
    if (::socketpair(AF_UNIX, SOCK_STREAM, 0, sockets_) != 0) fatal("cannot create a pair of sockets");
    // The node asks for the socket to wake the client, directly after it has put a reply in the ring.
    node_.network().use_real_socket([this] {
      set_collecting(false);
      return sockets_[0];
    });
    node_.network().connect(/*listener=*/1);
    while (node_.poll() != 0) continue;
    channel_ = or_exit(IpcChannel::accept(sockets_[1]));
  }

  void start_counting() { is_counted_ = true; }

  void serve(std::uint64_t requests, std::uint64_t in_flight) {
    Runner& runner = *node_.node().runners()[0];
    for (const std::uint64_t end = load_.sent() + requests; load_.replied() != end; clock_.advance(2'000)) {
      const std::string output = load_.send_until(end, in_flight);
      if (channel_->write(std::as_bytes(std::span(output))) != output.size()) fatal("the ring is full");
      static_cast<void>(channel_->request_wakeup(IpcHeader::wake_on_input));
      set_collecting(is_counted_);
      runner.poll_while_spinning();
      set_collecting(false);
      char wakeups[16];
      static_cast<void>(::recv(sockets_[1], wakeups, sizeof wakeups, MSG_DONTWAIT));
      const std::size_t bytes = channel_->read(input_);
      load_.receive(std::span(input_).first(bytes));
      if (bytes != 0) runner.poll_while_spinning();  // The client needs at least this long for its next request.
    }
  }

 private:
  void set_collecting(bool is_collecting) {
    if (std::exchange(is_collecting_, is_collecting) == is_collecting) return;
    CALLGRIND_TOGGLE_COLLECT;
  }
  static NodeConfig config() {
    NodeConfig config;
    config.executors = 1;
    config.durability = Durability::none;
    config.ipc = "/node/socket";
    return config;
  }

  Load load_;
  ManualClock clock_{start_ns};
  testing::SimulatedNode node_;
  std::optional<IpcChannel> channel_;
  std::vector<std::byte> input_ = std::vector<std::byte>(IpcChannel::ring_bytes);
  int sockets_[2] = {};
  bool is_counted_ = false;
  bool is_collecting_ = false;
};

void count(auto&& nodes, const ServedWorkload& workload, std::uint64_t in_flight) {
  const std::uint64_t requests = std::min<std::uint64_t>(2048 * in_flight, 32'768 / workload.batch);
  nodes.serve(workload.setup_requests + 300'000 / workload.batch, 1024 / workload.batch);
  CALLGRIND_START_INSTRUMENTATION;
  nodes.serve(requests / 8, in_flight);
  nodes.start_counting();
  nodes.serve(requests, in_flight);
  CALLGRIND_DUMP_STATS;
  CALLGRIND_STOP_INSTRUMENTATION;
  fmt::print("{}\n", requests * workload.batch);
}

}  // namespace
}  // namespace lockstep::bench

int main(int argc, char** argv) {
  using namespace lockstep::bench;
  const std::string_view what = argc == 4 ? argv[1] : "";
  const std::uint64_t in_flight = argc == 4 ? lockstep::parse_decimal<std::uint64_t>(argv[2]).value_or(0) : 0;
  const char* const usage =
      "usage: served_cluster (leader | follower | sequencer | shared-memory) IN_FLIGHT APPLICATION";
  if (in_flight == 0) fatal(usage);
  const ServedWorkload workload = workload_named(argv[3]);
  if (what == "leader") {
    count(Cluster(Cluster::Role::leader, workload), workload, in_flight);
  } else if (what == "follower") {
    count(Cluster(Cluster::Role::follower, workload), workload, in_flight);
  } else if (what == "sequencer") {
    count(Cluster(Cluster::Role::sequencer, workload), workload, in_flight);
  } else if (what == "shared-memory") {
    count(SharedMemoryNode(workload), workload, in_flight);
  } else {
    fatal(usage);
  }
}
