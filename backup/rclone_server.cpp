// SPDX-License-Identifier: Apache-2.0
#include "backup/rclone_server.hpp"

#include <fmt/format.h>
#include <netinet/in.h>
#include <openssl/evp.h>
#include <poll.h>
#include <sys/socket.h>
#include <sys/wait.h>

#include <array>
#include <cerrno>
#include <charconv>
#include <chrono>
#include <future>
#include <thread>

#include "backup/rclone_process.hpp"
#include "base/descriptor.hpp"
#include "base/json_text.hpp"
#include "runtime/core/genesis.hpp"

namespace lockstep {
namespace {

constexpr const char* rclone_user = "lockstep";

/// Returns the value of an Authorization header (RFC 7617).
std::string basic_credentials(const std::string& password) {
  const std::string plain = fmt::format("{}:{}", rclone_user, password);
  std::vector<unsigned char> encoded(2 * plain.size() + 4);
  const int bytes = EVP_EncodeBlock(encoded.data(), reinterpret_cast<const unsigned char*>(plain.data()),
                                    static_cast<int>(plain.size()));
  return "Basic " + std::string(encoded.begin(), encoded.begin() + bytes);
}

/// Finds the port in the line "Serving remote control on http://127.0.0.1:PORT/". Returns 0 if there is none.
std::uint16_t announced_port(const std::string& errors) {
  constexpr std::string_view host = "127.0.0.1:";
  const std::size_t start = errors.find(host, errors.find("remote control"));
  if (start == std::string::npos) return 0;

  std::uint16_t port = 0;
  std::from_chars(errors.data() + start + host.size(), errors.data() + errors.size(), port);
  return port;
}

}  // namespace

class RcloneServer::Process {
 public:
  Process() = default;
  ~Process() { end_.set_value(); }
  Process(const Process&) = delete;
  Process& operator=(const Process&) = delete;

  [[nodiscard]] Result<void> start(std::vector<std::string> variables);
  [[nodiscard]] Result<void> call(const std::string& command, const std::string& body) const;

 private:
  [[nodiscard]] Result<void> await_port();
  [[nodiscard]] Result<std::string> exchange(const std::string& request) const;
  [[nodiscard]] bool has_exited() const;

  const std::string password_ = fmt::format("{:016x}{:016x}", secure_random(), secure_random());
  std::uint16_t port_ = 0;
  std::promise<void> end_;
  std::jthread parent_;  // rclone ends with the thread that started it, and a caller's thread may end sooner.
  RcloneProcess rclone_;
};

Result<void> RcloneServer::Process::start(std::vector<std::string> variables) {
  variables.push_back(fmt::format("RCLONE_RC_USER={}", rclone_user));
  variables.push_back("RCLONE_RC_PASS=" + password_);
  // Only this level has the line with the port, and nothing for each object.
  variables.insert(variables.end(), {"RCLONE_LOG_LEVEL=NOTICE", "RCLONE_LOG_FILE="});

  std::packaged_task<Result<RcloneProcess>()> launch(
      [&] { return RcloneProcess::start({"rcd", "--rc-addr", "127.0.0.1:0"}, variables); });
  auto launched = launch.get_future();
  parent_ = std::jthread([task = std::move(launch), end = end_.get_future()]() mutable {
    task();
    end.wait();
  });
  rclone_ = LOCKSTEP_TRY(launched.get());
  return await_port();
}

Result<void> RcloneServer::Process::await_port() {
  const auto deadline = std::chrono::steady_clock::now() + std::chrono::minutes(2);
  while (!has_exited() && std::chrono::steady_clock::now() < deadline) {
    port_ = announced_port(rclone_.last_errors());
    if (port_ != 0) return {};
    std::this_thread::sleep_for(std::chrono::milliseconds(5));
  }
  return fail(ErrorCode::io, "rclone rcd has not started: " + rclone_.last_errors());
}

bool RcloneServer::Process::has_exited() const {
  siginfo_t end{};
  const auto pid = static_cast<id_t>(rclone_.child.pid());
  return ::waitid(P_PID, pid, &end, WEXITED | WNOWAIT | WNOHANG) != 0 || end.si_pid != 0;
}

/// The request is HTTP/1.0, so the response is not chunked, and ends with the connection.
Result<std::string> RcloneServer::Process::exchange(const std::string& request) const {
  const Descriptor socket(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
  sockaddr_in address{};
  address.sin_family = AF_INET;
  address.sin_port = htons(port_);
  address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  if (::connect(socket.get(), reinterpret_cast<const sockaddr*>(&address), sizeof address) != 0 ||
      ::send(socket.get(), request.data(), request.size(), MSG_NOSIGNAL) != std::ssize(request))
    return system_failure("reach", "rclone rcd", errno);

  constexpr std::size_t max_response_bytes = 1U << 20U;
  std::string response;
  for (StallDetector stalls(rclone_.child.pid()); !stalls.has_stalled();) {
    pollfd readable{.fd = socket.get(), .events = POLLIN, .revents = 0};
    if (::poll(&readable, 1, /*timeout=*/1000) <= 0) continue;

    std::array<char, 4096> part{};
    const ssize_t bytes = ::recv(socket.get(), part.data(), part.size(), 0);
    if (bytes <= 0 || response.size() > max_response_bytes) return response;
    response.append(part.data(), static_cast<std::size_t>(bytes));
  }
  return fail(ErrorCode::io, "rclone rcd has stalled");
}

Result<void> RcloneServer::Process::call(const std::string& command, const std::string& body) const {
  const std::string request = fmt::format(
      "POST /{} HTTP/1.0\r\nAuthorization: {}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{}",
      command, basic_credentials(password_), body.size(), body);
  const Result<std::string> response = exchange(request);

  // Another program may have taken the port of an ended process, and its answer would mean nothing.
  if (has_exited()) return fail(ErrorCode::io, "rclone rcd has exited: " + rclone_.last_errors());
  if (!response) return std::unexpected(response.error());
  if (response->starts_with("HTTP/1.0 200 ")) return {};

  const nlohmann::json page = parse_json(response->substr(std::min(response->find('{'), response->size())));
  const bool has_reason = page.contains("error") && page["error"].is_string();
  return fail(ErrorCode::io, fmt::format("rclone {} has failed: {:.600}", command,
                                         has_reason ? page["error"].get<std::string>() : rclone_.last_errors()));
}

Result<void> RcloneServer::call(const std::string& command, const nlohmann::json& parameters) {
  const std::shared_ptr<Process> process = LOCKSTEP_TRY(running_process());
  Result<void> done = process->call(command, json_text(parameters));

  const std::lock_guard lock(mutex_);
  if (!done && process_ == process) process_.reset();
  return done;
}

Result<std::shared_ptr<RcloneServer::Process>> RcloneServer::running_process() {
  const std::lock_guard lock(mutex_);
  if (process_ != nullptr) return process_;

  auto started = std::make_shared<Process>();
  LOCKSTEP_TRY(started->start(variables_));
  process_ = started;
  return started;
}

}  // namespace lockstep
