// SPDX-License-Identifier: Apache-2.0
// The `link` command, which runs a Relay on real connections.

#include <fmt/format.h>
#include <poll.h>

#include <algorithm>
#include <deque>
#include <map>
#include <memory>

#include "base/log.hpp"
#include "base/text.hpp"
#include "base/text_file.hpp"
#include "clients/cpp/relay.hpp"
#include "clients/cpp/socket.hpp"
#include "server/host/signals.hpp"
#include "tools/cli/commands.hpp"
#include "tools/cli/connection_flags.hpp"
#include "tools/cli/monitoring_server.hpp"
#include "tools/cli/output.hpp"

namespace lockstep {
namespace {

struct LinkOptions {
  std::vector<std::string> groups;  ///< NAME=ADDRESSES
  ConnectionFlags connection;
  std::string monitoring;
  std::string ready_file;
};

/// Learns of a link's changes through a subscription.
class GroupConnection final : public RelayClient {
 public:
  GroupConnection(ClientOptions options, AsyncClient client)
      : options_(std::move(options)), client_(std::move(client)) {}

  ClientResult<std::uint64_t> send(wire::FrameKind kind, const Address& link, std::uint32_t message_type,
                                   std::span<const std::byte> payload) override {
    auto sent = client_.send_encoded(kind, link, message_type, payload);
    if (sent) {
      subscribe_to(link);
    } else if (client_.in_flight() == 0) {
      replace_client();
    }
    return sent;
  }
  std::optional<AsyncClient::Completion> next_completion() override { return client_.next_completion(); }
  bool take_change(const Address& link) override { return std::exchange(links_[link].has_changed, false); }

  void process() {
    client_.process();
    while (const std::optional<SubscriptionItem> item = client_.next_item()) {
      for (auto& [address, link] : links_) {
        if (link.subscription != item->subscription) continue;
        link.has_changed = item->kind != SubscriptionItem::Kind::failed;
        if (!link.has_changed) link.subscription = 0;
      }
    }
  }
  [[nodiscard]] const AsyncClient& client() const { return client_; }

 private:
  struct WatchedLink {
    std::uint64_t subscription = 0;
    bool has_changed = false;
  };

  void subscribe_to(const Address& link) {
    std::uint64_t& subscription = links_[link].subscription;
    if (subscription == 0) subscription = client_.subscribe(link, "changes").value_or(0);
  }
  /// A client stays unusable after some errors, such as a rejected credential, which the operator may have fixed since.
  void replace_client() {
    auto created = AsyncClient::create(options_);
    if (!created) return;
    client_ = std::move(*created);
    links_.clear();
  }

  ClientOptions options_;
  AsyncClient client_;
  std::map<Address, WatchedLink> links_;
};

std::vector<Sample> link_samples(const std::vector<DirectionStatus>& directions) {
  using enum Sample::Kind;
  const client::Instant now = std::chrono::steady_clock::now();
  std::vector<Sample> samples;
  const auto add = [&](Sample::Kind kind, const char* name, const char* help, auto value_of) {
    for (const DirectionStatus& each : directions)
      samples.push_back(
          {kind, name, help, static_cast<double>(value_of(each)), {{"from", each.from}, {"to", each.to}}});
  };
  add(gauge, "lockstep_link_lag_seconds",
      "Age of the oldest call or outcome that may not have reached the destination.",
      [&](const auto& each) { return std::chrono::duration<double>(now - each.complete_at).count(); });
  add(gauge, "lockstep_link_diverged", "1 if the link has stopped, because the groups disagree about its history.",
      [](const auto& each) { return each.fault == DirectionStatus::Fault::diverged; });
  add(gauge, "lockstep_link_open_calls", "Calls of the source that await their outcome.",
      [](const auto& each) { return each.open_calls; });
  add(gauge, "lockstep_link_received_calls", "Calls that the destination has received since the link was created.",
      [](const auto& each) { return each.received_calls; });
  return samples;
}

class LinkCommand {
 public:
  explicit LinkCommand(const LinkOptions& options) : options_(options) {}

  Result<void> run() {
    const StopSignals signals;
    Relay relay(LOCKSTEP_TRY(connect()), std::chrono::steady_clock::now());
    LOCKSTEP_TRY(report_status(relay));
    if (!options_.monitoring.empty()) LOCKSTEP_TRY(monitoring_.listen(options_.monitoring, "link"));
    for (client::Instant check_at;;) {
      for (GroupConnection& connection : connections_) connection.process();
      const client::Instant now = std::chrono::steady_clock::now();
      relay.poll(now);
      if (now >= check_at) {
        check_at = now + std::chrono::milliseconds(100);
        LOCKSTEP_TRY(report_status(relay));
        if (signals.wait(0)) break;
      }
      wait(std::min(check_at, relay.deadline()));
    }
    log(LogLevel::info, "link", "stopped; open calls continue when a relay runs again");
    return {};
  }

 private:
  Result<std::vector<Relay::Group>> connect() {
    constexpr std::size_t max_groups = 16;
    if (options_.groups.size() > max_groups)
      return fail(ErrorCode::usage, fmt::format("one relay links at most {} groups; start several", max_groups));
    std::vector<Relay::Group> groups;
    std::vector<NodeAddress> nodes;
    for (const std::string& argument : options_.groups) {
      const std::string name = argument.substr(0, argument.find('='));
      if (name.size() + 1 >= argument.size() || !StringKeys<>::rule.contains(name))
        return fail(ErrorCode::usage,
                    fmt::format("invalid group '{}'; use NAME=HOST:PORT,..., such as eu=eu1:7070,eu2:7070", argument));
      ClientOptions made = LOCKSTEP_TRY(options_.connection.resolve(argument.substr(name.size() + 1), name));
      std::vector<NodeAddress> own = made.others;
      own.push_back({made.host, made.port});
      if (std::ranges::count(groups, name, &Relay::Group::name) != 0 ||
          std::ranges::find_first_of(own, nodes) != own.end())
        return fail(ErrorCode::usage, fmt::format("'{}' repeats the name or an address of another group", argument));
      nodes.insert(nodes.end(), own.begin(), own.end());
      auto client = AsyncClient::create(made);
      if (!client) return fail(ErrorCode::usage, fmt::format("{}: {}", name, client.error().message));
      groups.push_back({name, &connections_.emplace_back(std::move(made), std::move(*client))});
    }
    return groups;
  }

  void wait(client::Instant deadline) const {
    int timeout_ms = client::poll_timeout_ms(deadline);
    std::vector<pollfd> sockets;
    for (const GroupConnection& connection : connections_) {
      sockets.push_back({connection.client().descriptor(), POLLIN, 0});
      if (const int own_ms = connection.client().timeout_ms(); own_ms >= 0) timeout_ms = std::min(timeout_ms, own_ms);
    }
    if (timeout_ms != 0) ::poll(sockets.data(), sockets.size(), timeout_ms);
  }

  /// Logs what has changed since the last call. Fails if the relay is misconfigured from its start.
  Result<void> report_status(const Relay& relay) {
    using Fault = DirectionStatus::Fault;
    std::vector<DirectionStatus> current;
    std::string problem = is_ready_ ? "" : "the relay is starting";
    for (std::size_t i = 0; i != relay.directions(); ++i) {
      const DirectionStatus& status = current.emplace_back(relay.status(i));
      if (status.fault == Fault::misconfigured && !is_ready_) return fail(ErrorCode::usage, status.problem);
      if (status.fault != Fault::none) problem = status.problem;
      if (!reported_.empty() && status.fault != reported_[i].fault) log_change(status);
    }
    reported_ = current;
    monitoring_.publish({[current] { return link_samples(current); }, problem});
    if (is_ready_ || !std::ranges::all_of(current, &DirectionStatus::has_worked)) return {};
    is_ready_ = true;
    log(LogLevel::info, "link", "all groups are linked");
    return options_.ready_file.empty() ? Result<void>{} : write_text_file(options_.ready_file, "");
  }

  static void log_change(const DirectionStatus& status) {
    if (status.fault == DirectionStatus::Fault::none) {
      log(LogLevel::info, "link", "the link from {} to {} works again", status.from, status.to);
    } else if (status.fault == DirectionStatus::Fault::diverged) {
      log(LogLevel::error, "link", "the link from {} to {} has stopped: {}", status.from, status.to, status.problem);
    } else {
      log(LogLevel::warning, "link", "the link from {} to {} is waiting: {}", status.from, status.to, status.problem);
    }
  }

  const LinkOptions& options_;
  std::deque<GroupConnection> connections_;
  std::vector<DirectionStatus> reported_;
  bool is_ready_ = false;
  MonitoringServer monitoring_;
};

}  // namespace

void add_link(cli::Command parent) {
  auto options = std::make_shared<LinkOptions>();
  cli::Command command =
      parent.add("link", "Relay the calls between groups", [options] { return conclude(LinkCommand(*options).run()); });
  command.list("GROUP", &options->groups, "Name and client addresses of each group, such as eu=eu1:7070,eu2:7070")
      .required();
  options->connection.add_to(command);
  command.text("--monitoring", &options->monitoring, "Serve /metrics, /livez and /readyz at this HOST:PORT");
  command.text("--ready-file", &options->ready_file, "Create this file once all groups are linked").hidden();
  command.set_footer(
      "In --token-file and the --tls options, {group} stands for the name of each group.\n"
      "Exit status: 0 stopped by a signal; 2 usage error, or a group rejects the relay at its start; 7 system error.");
}

}  // namespace lockstep
