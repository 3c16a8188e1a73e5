// SPDX-License-Identifier: Apache-2.0
#include "tools/dev/dev_directory.hpp"

#include <arpa/inet.h>
#include <fmt/format.h>
#include <sys/socket.h>
#include <sys/un.h>

#include <algorithm>
#include <array>
#include <chrono>
#include <filesystem>
#include <fstream>
#include <random>
#include <thread>

#include "base/json_text.hpp"
#include "base/text.hpp"
#include "base/text_file.hpp"
#include "runtime/authentication/credentials_file.hpp"
#include "server/admin/admin_access.hpp"

namespace lockstep {
namespace {

Result<void> write_dev_secret(const std::string& path) {
  return write_text_file(path, LOCKSTEP_TRY(random_secret()) + "\n", 0600);
}

/// Reserves a port for traffic between members. The journal stores the peer addresses, so later runs need the same
/// port. The port is therefore below the ephemeral range, from which the kernel assigns ports to other programs.
Result<ReservedPort> reserve_peer_port() {
  std::random_device random;
  for (int attempt = 0; attempt < 100; ++attempt)
    if (auto port = ReservedPort::take(static_cast<std::uint16_t>(20'000 + random() % 12'000))) return std::move(*port);
  return fail(ErrorCode::busy, "cannot find a free port on 127.0.0.1; check that the loopback interface is up");
}

}  // namespace

std::optional<ReservedPort> ReservedPort::take(std::uint16_t port) {
  ReservedPort made;
  made.socket_.reset(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
  const int fd = made.socket_.get(), on = 1;
  sockaddr_in at{};
  at.sin_family = AF_INET;
  at.sin_port = htons(port);
  at.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  socklen_t bytes = sizeof at;
  // SO_REUSEADDR allows a fixed port whose earlier connections are in TIME_WAIT. It is not set for port 0, because the
  // kernel could then pick a port that is already bound.
  if (port != 0) ::setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
  if (::bind(fd, reinterpret_cast<sockaddr*>(&at), bytes) != 0 ||
      ::getsockname(fd, reinterpret_cast<sockaddr*>(&at), &bytes) != 0 ||
      ::setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on) != 0)
    return std::nullopt;
  made.port_ = ntohs(at.sin_port);

  made.claim_.reset(::socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0));
  sockaddr_un name{};
  name.sun_family = AF_UNIX;
  ("lockstep-dev-" + made.address()).copy(name.sun_path + 1, sizeof name.sun_path - 1);
  if (::bind(made.claim_.get(), reinterpret_cast<sockaddr*>(&name), sizeof name) != 0) return std::nullopt;
  return made;
}

DevDirectory::~DevDirectory() {
  if (is_open_) (void)write_leader(0);
}

Result<void> DevDirectory::open(const std::string& path, std::uint32_t nodes) {
  path_ = path;
  std::error_code error;
  std::filesystem::create_directories(path_, error);
  if (error) return system_failure("create", path_, error.value());
  lock_ = LOCKSTEP_TRY(DirectoryLock::take(disk_, path_));
  if (std::filesystem::exists(path_ + "/dev.json", error)) {
    LOCKSTEP_TRY(load(nodes));
  } else if (std::filesystem::is_empty(path_, error)) {
    LOCKSTEP_TRY(create(std::max(nodes, 1U)));
  } else {
    return fail(ErrorCode::usage,
                fmt::format("{} has files that `dev` did not create; pass a new or empty directory to --data", path_));
  }
  for (const char* name : {"/cluster.key", "/operator.token"})
    if (!std::filesystem::exists(path_ + name, error)) LOCKSTEP_TRY(write_dev_secret(path_ + name));
  token_ = LOCKSTEP_TRY(read_admin_token(path_ + "/operator.token"));
  is_open_ = true;
  return write_leader(0);
}

Result<void> DevDirectory::create(std::uint32_t nodes) {
  nodes_ = nodes;
  while (nodes > 1 && peers_.size() < nodes) peers_.push_back(LOCKSTEP_TRY(reserve_peer_port()));
  std::vector<std::uint16_t> ports;
  for (const ReservedPort& peer : peers_) ports.push_back(peer.port());
  return write_text_file(path_ + "/dev.json", json_text({{"peer_ports", ports}}) + "\n");
}

Result<void> DevDirectory::load(std::uint32_t nodes) {
  std::array<char, 256> text{};
  std::ifstream(path_ + "/dev.json").read(text.data(), text.size() - 1);
  nlohmann::json page = parse_json(text.data());
  const nlohmann::json ports = page.is_object() ? page["peer_ports"] : nlohmann::json();
  const auto is_port = [](const nlohmann::json& port) { return port.is_number_unsigned() && port > 0 && port < 65536; };
  if (!ports.is_array() || ports.size() > max_dev_nodes || !std::all_of(ports.begin(), ports.end(), is_port))
    return fail(ErrorCode::corrupt, fmt::format("{0}/dev.json is invalid; delete {0} to start again", path_));
  nodes_ = std::max(static_cast<std::uint32_t>(ports.size()), 1U);
  if (nodes != 0 && nodes != nodes_)
    return fail(ErrorCode::usage, fmt::format("{} has the data of {}; omit --nodes, or use another directory", path_,
                                              pluralize(nodes_, "node")));
  for (const nlohmann::json& number : ports) {
    auto port = ReservedPort::take(number.get<std::uint16_t>());
    // A killed node holds its port until the kernel has torn down its io_uring, which is after the process has ended.
    for (int attempt = 0; !port && attempt < 150; ++attempt) {
      std::this_thread::sleep_for(std::chrono::milliseconds(20));
      port = ReservedPort::take(number.get<std::uint16_t>());
    }
    if (!port)
      return fail(ErrorCode::busy,
                  fmt::format("the cluster in {} needs port {}, which is in use; stop the program that uses it", path_,
                              number.get<int>()));
    peers_.push_back(std::move(*port));
  }
  return {};
}

std::string DevDirectory::node_path(std::uint32_t node, const char* suffix) const {
  return fmt::format("{}/node{}{}", path_, node, suffix);
}

Result<void> DevDirectory::admit_service(const std::string& name, Principal principal) {
  const std::string file = fmt::format("{}/{}.token", path_, name);
  if (std::error_code ignored; !std::filesystem::exists(file, ignored)) LOCKSTEP_TRY(write_dev_secret(file));
  const std::string token = LOCKSTEP_TRY(read_admin_token(file));

  credentials_ += fmt::format("{} {} {}\n", principal, token_id(token), name);
  return write_text_file(path_ + "/credentials", credentials_, 0644);
}

Result<void> DevDirectory::write_config(std::uint32_t node, const std::string& admins) const {
  std::string text = fmt::format(
      "# `dev` overwrites this file. Use LOCKSTEP_SECTION_KEY variables to change settings.\n"
      "node.restart_after_crash = false  # `dev` shows the crash, and restarts the node.\n"
      "admin.token_file = {}\nadmin.members = {}\nlog.actor_file = {}\n",
      json_text(path_ + "/operator.token"), json_text(admins), json_text(node_path(node, "-actors.log")));
  if (!credentials_.empty())
    text += fmt::format("clients.credentials = {}\nclients.allow_anonymous = {}\n", json_text(path_ + "/credentials"),
                        token_settings_.empty());
  text += token_settings_;
  if (!peers_.empty()) {
    int id = 0;
    const auto member = [&](const ReservedPort& peer) { return fmt::format("{}={}", ++id, peer.address()); };
    std::error_code ignored;
    text += fmt::format("[cluster]\nname = \"dev\"\nnode = {}\nmembers = \"{}\"\nkey_file = {}\nbootstrap = {}\n", node,
                        join(peers_, " ", member), json_text(path_ + "/cluster.key"),
                        !std::filesystem::exists(node_path(node, "/hardstate"), ignored));
  }
  return write_text_file(node_path(node, ".toml"), text);
}

Result<void> DevDirectory::write_leader(int pid) const {
  const std::string file = path_ + "/leader.pid";
  if (pid != 0) return write_text_file(file, fmt::format("{}\n", pid));
  ::unlink(file.c_str());
  return {};
}

}  // namespace lockstep
