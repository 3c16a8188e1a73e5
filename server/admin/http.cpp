// SPDX-License-Identifier: Apache-2.0
#include "server/admin/http.hpp"

// Disable Boost's assertions, because one in Beast fails for a valid, empty chunked body that arrives in pieces.
#define BOOST_DISABLE_ASSERTS

#include <fcntl.h>
#include <fmt/format.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <openssl/ssl.h>
#include <poll.h>
#include <pthread.h>
#include <sys/eventfd.h>
#include <sys/socket.h>

#include <algorithm>
#include <atomic>
#include <boost/beast/http/parser.hpp>
#include <boost/beast/http/string_body.hpp>
#include <cerrno>
#include <charconv>
#include <chrono>
#include <list>
#include <optional>
#include <system_error>
#include <utility>
#include <vector>

#include "base/connection_slots.hpp"
#include "base/host_limits.hpp"
#include "clients/cpp/socket.hpp"
#include "protocols/http/authority.hpp"
#include "protocols/http/date_header.hpp"
#include "runtime/io/sockets.hpp"
#include "server/admin/membership_proof.hpp"
#include "server/config/config.hpp"

namespace lockstep {
namespace {

namespace beast = boost::beast;
using SteadyClock = std::chrono::steady_clock;

constexpr unsigned max_http_connections = 64;
constexpr std::uint32_t max_header_bytes = 32 << 10;
constexpr std::size_t max_request_body_bytes = 4096;
constexpr std::size_t max_response_body_bytes = 256 << 20;
constexpr std::size_t connection_stack_bytes = 2 << 20;

/// Returns how many connections to serve at once. The result depends on the host's limits, because each connection
/// takes a descriptor and a thread.
unsigned http_connection_limit() {
  const HostLimits& host = host_limits();
  return static_cast<unsigned>(
      std::clamp<std::uint64_t>(std::min(host.open_files, host.threads) / 16, 4, max_http_connections));
}

struct RemoteHost {
  std::string address;
  bool is_local = false;
};

RemoteHost remote_host_of(int socket) {
  const auto [local, remote] = io::endpoints_of(socket);
  if (remote.port == 0) return {"unknown"};  // The connection was reset. Its request must not count as local.
  return {remote.host, is_loopback(remote) || remote.host == local.host};
}

/// Until the server sends data, tcpi_last_data_sent counts from the TCP handshake.
std::chrono::milliseconds time_in_listen_queue(int socket) {
  tcp_info info{};
  socklen_t bytes = sizeof info;
  ::getsockopt(socket, IPPROTO_TCP, TCP_INFO, &info, &bytes);
  return std::chrono::milliseconds(info.tcpi_last_data_sent);
}

/// Removes and returns the text up to the first `separator`, which is dropped.
std::string_view take_until(std::string_view& text, char separator) {
  const std::string_view taken = text.substr(0, text.find(separator));
  text.remove_prefix(std::min(taken.size() + 1, text.size()));
  return taken;
}

/// Decodes percent escapes, and replaces each '+' with `plus`. An invalid escape stays as it is.
std::string url_decode(std::string_view text, char plus) {
  std::string decoded;
  for (std::size_t i = 0; i < text.size(); ++i) {
    const std::string_view digits = text.substr(i + 1, text[i] == '%' ? 2 : 0);
    unsigned char byte = 0;
    const bool is_escape = std::from_chars(digits.begin(), digits.end(), byte, 16).ptr - digits.begin() == 2;
    decoded += is_escape ? static_cast<char>(byte) : text[i] == '+' ? plus : text[i];
    if (is_escape) i += 2;
  }
  return decoded;
}

/// Decodes a query or a form: NAME=VALUE&NAME=VALUE.
HttpParameters decode_parameters(std::string_view text) {
  HttpParameters parameters;
  while (!text.empty()) {
    std::string_view field = take_until(text, '&');
    const std::string_view name = take_until(field, '=');
    if (!name.empty()) parameters.emplace(url_decode(name, ' '), url_decode(field, ' '));
  }
  return parameters;
}

std::string_view view_of(beast::string_view text) {
  return {text.data(), text.size()};
}

struct HttpFailure {
  std::string reason;
  unsigned status = 0;  ///< The status that rejects an invalid message, or 0 if the connection has failed.
};
using HttpOutcome = std::expected<void, HttpFailure>;

/// Writes to a socket and reads one message from it, a request if `reads_request` and otherwise a response. All
/// operations fail at the deadline, which only extend_by_progress() can move.
template <bool reads_request>
class HttpStream {
 public:
  HttpStream(client::ClientSocket& socket, client::Deadline deadline) : socket_(socket), deadline_(deadline) {
    parser_.header_limit(max_header_bytes);
    parser_.body_limit(max_body_bytes);
  }

  void limit_body(std::size_t bytes) { parser_.body_limit(bytes); }

  /// From now on, allows `timeout` for each step_bytes. A transfer of any size then fails only if it stalls.
  void extend_by_progress(std::chrono::milliseconds timeout) {
    step_timeout_ = timeout;
    begin_step();
  }

  HttpOutcome write(std::string_view text) {
    while (!text.empty()) {
      const auto written = socket_.write(std::as_bytes(std::span(text)));
      LOCKSTEP_TRY(await_progress(written, true));
      text.remove_prefix(*written);
    }
    return {};
  }

  HttpOutcome read_header() {
    while (!parser_.is_header_done()) LOCKSTEP_TRY(parse_some());
    return {};
  }

  /// Reads the rest of the message.
  HttpOutcome read() {
    while (!parser_.is_done()) LOCKSTEP_TRY(parse_some());
    return {};
  }

  /// Discards the input until the connection ends.
  void drain() {
    while (receive()) input_.clear();
  }

  auto& message() { return parser_.get(); }

 private:
  static constexpr std::size_t max_body_bytes = reads_request ? max_request_body_bytes : max_response_body_bytes;
  static constexpr std::size_t step_bytes = 4096;

  void begin_step() {
    deadline_ = SteadyClock::now() + *step_timeout_;
    transferred_bytes_ = 0;
  }

  HttpOutcome parse_some() {
    using beast::http::error;
    const bool in_header = !parser_.is_header_done();
    beast::error_code code = error::need_more;
    const std::size_t parsed =
        input_.empty() ? 0 : parser_.put(boost::asio::const_buffer(input_.data(), input_.size()), code);
    input_.erase(0, parsed);
    // Beast's header limit applies only to each put() call, and excludes chunk extensions and trailers.
    header_bytes_ = in_header ? header_bytes_ + parsed : 0;
    if (header_bytes_ + (code == error::need_more ? input_.size() : 0) > max_header_bytes) code = error::header_limit;
    if (!code) return {};
    if (code != error::need_more) {
      // Newer versions of Beast have their own, lower limit for an unfinished chunk header.
      const bool is_long_extension = code == error::bad_chunk_extension && input_.find("\r\n", 1) == std::string::npos;
      const bool is_large = is_long_extension || code == error::body_limit || code == error::header_limit;
      const unsigned too_large = in_header && code == error::header_limit ? 431 : 413;
      return std::unexpected(HttpFailure{"invalid HTTP: " + code.message(), is_large ? too_large : 400});
    }
    const HttpOutcome received = receive();
    if (received || in_header || !parser_.need_eof() || SteadyClock::now() >= deadline_) return received;
    parser_.put_eof(code);  // A response without a length ends with its connection.
    return {};
  }

  HttpOutcome receive() {
    char part[16 << 10];
    const auto got = socket_.read(std::as_writable_bytes(std::span(part)));
    input_.append(part, got.value_or(0));
    return await_progress(got, false);
  }

  /// Checks the result of a read or write. If no bytes were transferred, waits until the socket is ready.
  HttpOutcome await_progress(const client::Transport::Transferred& bytes, bool is_write) {
    if (!bytes) return std::unexpected(HttpFailure{bytes.error()});
    transferred_bytes_ += *bytes;
    if (step_timeout_ && transferred_bytes_ >= step_bytes) begin_step();
    if (SteadyClock::now() >= deadline_) return std::unexpected(HttpFailure{"timed out"});
    pollfd polled{socket_.descriptor(), static_cast<short>(socket_.wants_write(is_write) ? POLLOUT : POLLIN), 0};
    if (*bytes == 0) ::poll(&polled, 1, client::poll_timeout_ms(deadline_));
    return {};
  }

  client::ClientSocket& socket_;
  client::Deadline deadline_;
  std::optional<std::chrono::milliseconds> step_timeout_;
  std::size_t transferred_bytes_ = 0;  // In the current step.
  std::string input_;                  // Received, but not yet parsed.
  std::size_t header_bytes_ = 0;
  beast::http::parser<reads_request, beast::http::string_body> parser_;
};

Result<client::ClientSocket> connect_unless_stopped(const io::Endpoint& to, client::Deadline deadline,
                                                    const std::stop_token& stop) {
  constexpr int stop_check_ms = 20;
  HostResolver resolver(to.host);
  client::Connector connector(resolver, to.port, SteadyClock::now(), deadline);
  while (!stop.stop_requested()) {
    auto outcome = connector.process(SteadyClock::now());
    if (outcome && *outcome) return std::move(**outcome);
    if (outcome) return fail(ErrorCode::incomplete, outcome->error());
    pollfd polled{connector.descriptor(), POLLOUT, 0};
    ::poll(&polled, 1, stop_check_ms);
  }
  return fail(ErrorCode::incomplete, "the node is stopping");
}

/// Checks the Host header. Replaces a URL in the request line by its path, and that header by its authority.
HttpOutcome resolve_authority(beast::http::request<beast::http::string_body>& message) {
  using beast::http::field;
  const std::size_t hosts = message.count(field::host);
  const bool has_valid_host =
      hosts == 0 ? message.version() == 10 : hosts == 1 && http::is_authority(view_of(message[field::host]));
  const auto url = http::split_absolute_target(view_of(message.target()));
  if (!has_valid_host || (url && !http::is_authority(url->authority)))
    return std::unexpected(HttpFailure{"the request does not name one valid host", 400});
  if (!url) return {};

  message.target(url->path);
  message.set(field::host, url->authority);
  return {};
}

HttpRequest decode_request(const beast::http::request<beast::http::string_body>& message) {
  using beast::http::field;
  std::string_view query = view_of(message.target());
  const std::string_view path = take_until(query, '?');
  const bool has_form = view_of(message[field::content_type]).starts_with("application/x-www-form-urlencoded");
  return {.method = std::string(view_of(message.method_string())),
          .path = url_decode(path, '+'),
          .query = decode_parameters(query),
          .form = has_form ? decode_parameters(message.body()) : HttpParameters{},
          .host = std::string(view_of(message[field::host])),
          .authorization = std::string(view_of(message[field::authorization])),
          .has_origin = message.count(field::origin) != 0};
}

std::string response_header(const HttpResponse& response) {
  std::string header = fmt::format(
      "HTTP/1.1 {} {}\r\nContent-Type: {}\r\nContent-Length: {}\r\nConnection: {}\r\n"
      // Allow a page from this server to load scripts and data only from this server.
      "Content-Security-Policy: default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'\r\n"
      "X-Content-Type-Options: nosniff\r\nCache-Control: no-store\r\n",
      response.status, view_of(beast::http::obsolete_reason(beast::http::int_to_status(response.status))),
      response.content_type, response.body.size(), response.keeps_connection ? "keep-alive" : "close");
  const std::chrono::nanoseconds unix_time = std::chrono::system_clock::now().time_since_epoch();
  header += http::DateHeader().line_at(unix_time.count());
  if (response.location != nullptr) header += fmt::format("Location: {}\r\n", response.location);
  if (response.status == 401) header += "WWW-Authenticate: Bearer\r\n";
  return header + "\r\n";
}

bool begins_tls(std::string_view input) {
  return input.starts_with(char{SSL3_RT_HANDSHAKE});
}

/// Returns true if a connection's `input` ends within its first TLS record, or within the header of its request.
bool is_unfinished(std::string_view input) {
  if (begins_tls(input)) {  // The header of a record ends with its length (RFC 8446, 5.1).
    const auto byte_at = [&](std::size_t at) { return std::size_t{static_cast<unsigned char>(input[at])}; };
    return input.size() < SSL3_RT_HEADER_LENGTH || input.size() - SSL3_RT_HEADER_LENGTH < byte_at(3) * 256 + byte_at(4);
  }

  if (input.contains("\r\n\r\n")) return false;

  // Another protocol gets its error at once. The fields would be too costly to parse for each new byte.
  const std::string_view request_line = input.substr(0, input.find('\r'));
  beast::http::request_parser<beast::http::string_body> parser;
  beast::error_code code;
  parser.put(boost::asio::const_buffer(request_line.data(), request_line.size()), code);
  return code == beast::http::error::need_more;
}

}  // namespace

/// One client. Its thread shuts the socket down after the response, which the acceptor sees as a hangup.
class HttpServer::Connection {
 public:
  Connection(HttpServer& server, int socket, std::uint64_t serial)
      : server_(server), socket_(socket), serial_(serial), remote_host_(remote_host_of(socket)) {}
  Connection(const Connection&) = delete;
  Connection& operator=(const Connection&) = delete;
  /// Waits for the handler, if it is running.
  ~Connection() {
    shut_down(SHUT_RDWR);
    if (thread_) ::pthread_join(*thread_, nullptr);
  }

  /// Call when the socket is readable and has no thread. Returns false if the connection must be closed. The thread
  /// starts only once it has something to process, so that slow strangers do not slow down the acceptor.
  bool take_input() {
    char buffer[4096];
    const ssize_t size = ::recv(descriptor(), buffer, sizeof buffer, MSG_PEEK);
    if (size <= 0) return false;

    const std::string_view input(buffer, static_cast<std::size_t>(size));
    if (input.size() < sizeof buffer && is_unfinished(input)) {
      if (is_evicted()) return false;

      const bool has_ended = size < low_watermark_;
      if (!has_ended) return set_low_watermark(static_cast<int>(size) + 1);
    }

    is_encrypted_ = begins_tls(input);
    return set_low_watermark(1) && start_thread();
  }

  /// While its handler runs, a connection counts as identified, because the handler decides that.
  ConnectionHolder holder() const {
    const Stage stage = stage_.load(std::memory_order_relaxed);
    const bool is_identified = stage == Stage::handling || stage == Stage::responding_to_operator;
    const std::uint64_t uses = std::uint64_t{1} << std::to_underlying(progress(stage));  // A use_group() for each.
    return {{.id = serial_, .source = source_, .uses = uses},
            is_identified ? ConnectionKind::identified : ConnectionKind::stranger};
  }

  /// A request that has arrived in full still has HttpTimeouts::crowded to reach its handler.
  void evict_unless_new() {
    const SteadyClock::time_point now = SteadyClock::now();
    if (now < opened_ + server_.timeouts_.crowded) return;

    evicted_until_ = now + server_.timeouts_.crowded;
    shut_down(stage_.load(std::memory_order_relaxed) == Stage::responding_to_stranger ? SHUT_RDWR : SHUT_RD);
  }
  bool is_evicted() const { return evicted_until_ != client::Deadline::max(); }

  void shut_down(int directions) const { ::shutdown(descriptor(), directions); }
  int descriptor() const { return socket_.descriptor(); }
  /// Returns when the acceptor must end the connection. The thread itself limits the time of a response.
  client::Deadline deadline() const {
    const Stage stage = stage_.load(std::memory_order_relaxed);
    if (stage == Stage::responding_to_operator) return client::Deadline::max();
    if (stage == Stage::responding_to_stranger) return evicted_until_;
    return stage == Stage::handling ? deadline_ : std::min(deadline_, evicted_until_);
  }
  std::uint64_t serial() const { return serial_; }
  bool has_started() const { return thread_.has_value(); }
  bool is_finished() const { return !thread_ || is_done_.load(std::memory_order_relaxed); }

 private:
  enum class Stage : std::uint8_t { reading, handling, responding_to_stranger, responding_to_operator };
  enum class Progress : std::uint8_t { silent, unfinished, plain_request, tls_handshake, whole_request };

  Progress progress(Stage stage) const {
    if (stage != Stage::reading) return Progress::whole_request;
    if (has_started()) return is_encrypted_ ? Progress::tls_handshake : Progress::plain_request;
    return low_watermark_ > 1 ? Progress::unfinished : Progress::silent;
  }

  /// Makes poll(2) report the socket only once it has this much input, or has ended.
  bool set_low_watermark(int bytes) {
    if (std::exchange(low_watermark_, bytes) == bytes) return true;
    return ::setsockopt(descriptor(), SOL_SOCKET, SO_RCVLOWAT, &bytes, sizeof bytes) == 0;
  }

  bool start_thread() {
    if (is_encrypted_) {
      const auto context = server_.tls_context();
      if (context == nullptr) return false;
      socket_.accept_tls(*context);
    }

    pthread_attr_t attributes;
    ::pthread_attr_init(&attributes);
    ::pthread_attr_setstacksize(&attributes, connection_stack_bytes);
    if (pthread_t thread{}; ::pthread_create(&thread, &attributes, run, this) == 0) thread_ = thread;
    ::pthread_attr_destroy(&attributes);
    return has_started();
  }

  static void* run(void* argument) {
    Connection& self = *static_cast<Connection*>(argument);
    try {
      static_cast<void>(self.serve());
    } catch (const std::exception&) {  // Without memory, only this connection fails.
    }
    self.is_done_.store(true, std::memory_order_relaxed);
    self.shut_down(SHUT_RDWR);
    return nullptr;
  }

  HttpOutcome serve(bool is_first_request = true) {
    HttpStream<true> stream(socket_, deadline_);
    HttpOutcome received = stream.read_header();
    if (received) received = resolve_authority(stream.message());
    if (received && beast::iequals(stream.message()[beast::http::field::expect], "100-continue"))
      LOCKSTEP_TRY(stream.write("HTTP/1.1 100 Continue\r\n\r\n"));
    if (received) received = stream.read();
    if (received) {
      stage_.store(Stage::handling, std::memory_order_relaxed);
      HttpResponse response = answer(decode_request(stream.message()));
      response.keeps_connection &= is_first_request && stream.message().keep_alive();
      if (response.keeps_connection) {
        stage_.store(Stage::reading, std::memory_order_relaxed);
        LOCKSTEP_TRY(stream.write(response_header(response) + response.body));
        return serve(/*is_first_request=*/false);
      }

      stage_.store(response.is_for_operator ? Stage::responding_to_operator : Stage::responding_to_stranger,
                   std::memory_order_relaxed);
      stream.extend_by_progress(server_.timeouts_.response);
      LOCKSTEP_TRY(stream.write(response_header(response)));
      return stream.message().method() == beast::http::verb::head ? HttpOutcome{} : stream.write(response.body);
    }
    if (received.error().status == 0) return received;
    LOCKSTEP_TRY(stream.write(response_header({received.error().status})));
    // Closing with unread input would reset the connection, and the client could lose the response (RFC 9112, 9.6).
    shut_down(SHUT_WR);
    stream.drain();
    return {};
  }

  HttpResponse answer(HttpRequest request) const try {
    request.is_local = remote_host_.is_local;
    request.is_encrypted = is_encrypted_;
    request.address = remote_host_.address;
    request.binding = channel_binding(socket_, ConnectionEnd::server);
    return server_.handler_(request);
  } catch (...) {
    return {500};
  }

  HttpServer& server_;
  client::ClientSocket socket_;
  const std::uint64_t serial_;
  const RemoteHost remote_host_;
  const std::uint64_t source_ = std::hash<std::string>{}(address_group(remote_host_.address));
  const SteadyClock::time_point opened_ = SteadyClock::now() - time_in_listen_queue(descriptor());
  const client::Deadline deadline_ = SteadyClock::now() + server_.timeouts_.connection;
  client::Deadline evicted_until_ = client::Deadline::max();
  bool is_encrypted_ = false;
  int low_watermark_ = 1;
  std::optional<pthread_t> thread_;
  std::atomic<Stage> stage_{Stage::reading};  // Relaxed: it publishes no other data.
  std::atomic<bool> is_done_{false};          // Relaxed: it only says that joining the thread will not block.
};

/// Accepts connections and limits their number and lifetime. A connection ends at its deadline even if its handler is
/// still running, so that blocked handlers do not lock out health checks.
class HttpServer::Acceptor {
 public:
  explicit Acceptor(HttpServer& server) : server_(server) {}

  /// Runs until the listener is shut down.
  void run() {
    for (;;) {
      closed_.remove_if([](const Connection& connection) { return connection.is_finished(); });
      if (!has_free_slot() && has_waiting_client()) evict_strangers();
      // Sockets with an event mask of 0 are watched only for a hangup or an error, which poll(2) always reports.
      std::vector<pollfd> polled;
      for (const Connection& connection : open_)
        polled.push_back({connection.descriptor(), static_cast<short>(connection.has_started() ? 0 : POLLIN), 0});
      polled.push_back({server_.stop_.get(), POLLIN, 0});
      polled.push_back({server_.listener_.get(), static_cast<short>(is_full() ? 0 : POLLIN), 0});
      if (::poll(polled.data(), polled.size(), timeout_ms()) < 0) continue;
      if (polled[open_.size()].revents != 0) break;
      auto next = open_.begin();
      for (const pollfd& entry : std::span(polled).first(open_.size())) update(next++, entry.revents);
      if (polled.back().revents != 0) accept_one();
    }
    for (const Connection& connection : open_) connection.shut_down(SHUT_RDWR);
  }

 private:
  /// An evicted connection has no slot, so that the next client need not wait for its thread.
  bool has_free_slot() const {
    return std::ranges::count(open_, false, &Connection::is_evicted) < http_connection_limit();
  }
  bool is_full() const { return !has_free_slot() || open_.size() >= 2 * std::size_t{http_connection_limit()}; }

  void update(std::list<Connection>::iterator connection, short events) {
    if (events == 0 && SteadyClock::now() < connection->deadline()) return;
    const auto is_blocked = [](const Connection& closed) { return !closed.is_finished(); };
    const bool has_spare_thread = std::ranges::count_if(closed_, is_blocked) < 2 * http_connection_limit();
    if (events == POLLIN && has_spare_thread && connection->take_input()) return;
    connection->shut_down(SHUT_RDWR);
    closed_.splice(closed_.end(), open_, connection);
  }

  bool has_waiting_client() const {
    pollfd polled{server_.listener_.get(), POLLIN, 0};
    return ::poll(&polled, 1, 0) == 1;
  }

  void evict_strangers() {
    std::vector<ConnectionHolder> holders;
    for (const Connection& connection : open_)
      if (!connection.is_evicted()) holders.push_back(connection.holder());

    const std::vector<std::uint64_t> victims = choose_connection_victims(ConnectionKind::stranger, holders);
    for (Connection& connection : open_)
      if (std::ranges::binary_search(victims, connection.serial())) connection.evict_unless_new();
  }

  int timeout_ms() const {
    if (is_full() || !closed_.empty()) return 10;

    client::Deadline next = client::Deadline::max();
    for (const Connection& connection : open_) next = std::min(next, connection.deadline());
    return next == client::Deadline::max() ? -1 : client::poll_timeout_ms(next);
  }

  void accept_one() {
    Descriptor accepted(::accept4(server_.listener_.get(), nullptr, nullptr, SOCK_CLOEXEC | SOCK_NONBLOCK));
    if (!accepted.is_open()) {
      if (!io::is_accept_retryable(errno)) std::this_thread::sleep_for(std::chrono::nanoseconds(io::accept_pause_ns));
    } else {
      ++last_serial_;
      open_.emplace_back(server_, accepted.release(), last_serial_);
    }
  }

  HttpServer& server_;
  std::uint64_t last_serial_ = 0;
  std::list<Connection> open_;    // Oldest first.
  std::list<Connection> closed_;  // Their threads may still be running.
};

Result<std::unique_ptr<HttpServer>> HttpServer::start(Descriptor listener, Handler handler, HttpTimeouts timeouts) try {
  ::fcntl(listener.get(), F_SETFL, O_NONBLOCK);
  std::unique_ptr<HttpServer> server(new HttpServer(std::move(listener), std::move(handler), timeouts));
  server->stop_.reset(::eventfd(0, EFD_CLOEXEC));
  if (!server->stop_.is_open()) return system_failure("create", "an eventfd for the HTTP server", errno);
  server->acceptor_ = std::thread([self = server.get()] { Acceptor(*self).run(); });
  return server;
} catch (const std::system_error&) {
  return fail(ErrorCode::io, "cannot start the HTTP server; check the limits on threads and memory");
}

HttpServer::~HttpServer() {
  ::eventfd_write(stop_.get(), 1);
  if (acceptor_.joinable()) acceptor_.join();
}

Descriptor HttpServer::copy_listener() const {
  return Descriptor(::fcntl(listener_.get(), F_DUPFD_CLOEXEC, 0));
}

void HttpServer::set_certificate(const io::TlsCredentials& credentials) {
  const std::lock_guard lock(mutex_);
  tls_ = credentials.context();
}

std::shared_ptr<ssl_ctx_st> HttpServer::tls_context() {
  const std::lock_guard lock(mutex_);
  return tls_;
}

namespace {

Result<HttpResponse> exchange_on(client::ClientSocket& socket, const HttpCall& call, bool is_last) {
  // Without TLS, the server accepts only localhost or an IP address as the Host.
  std::string request = fmt::format("{} {} HTTP/1.1\r\nHost: {}\r\nConnection: {}\r\n", call.method,
                                    url_encode(call.target, "-_.~:@/?&=,%"),
                                    call.uses_tls ? call.to.text() : "localhost", is_last ? "close" : "keep-alive");
  if (call.method == "POST") request += "Content-Length: 0\r\n";
  if (!call.token.empty()) request += fmt::format("Authorization: Bearer {}\r\n", call.token);
  HttpStream<false> stream(socket, SteadyClock::now());
  stream.extend_by_progress(std::chrono::milliseconds(call.timeout_ms));
  HttpOutcome exchanged = stream.write(request + "\r\n");
  if (exchanged) exchanged = stream.read();
  if (exchanged) return HttpResponse{stream.message().result_int(), std::move(stream.message().body())};
  if (socket.has_untrusted_peer())
    return fail(ErrorCode::usage,
                "cannot verify the certificate; check --tls-ca, and that the certificate names this host and has not "
                "expired");
  return fail(ErrorCode::incomplete,
              fmt::format("no reply to {} within {} ms ({}); check that this is an admin address", call.target,
                          call.timeout_ms, exchanged.error().reason));
}

}  // namespace

Result<HttpResponse> send_http_call(const HttpCall& call) {
  // Loading the certificates is slow, and a server closes a connection that stays silent. So it comes first.
  const auto context =
      client::TlsContext::create({.tls = call.uses_tls, .authority = call.uses_tls ? call.ca_file : ""});
  if (!context) return fail(ErrorCode::usage, context.error() + "; check --tls-ca");
  const client::Deadline deadline = SteadyClock::now() + std::chrono::milliseconds(call.timeout_ms);
  auto socket = client::ClientSocket::connect(call.to.host, call.to.port, deadline);
  if (!socket)
    return fail(ErrorCode::incomplete,
                socket.error() + "; check that the node is running and that this is its admin address");
  if (call.uses_tls) socket->start_tls(*context, call.to.host);
  if (!call.challenge) return exchange_on(*socket, call, /*is_last=*/true);

  const HttpCall first{
      .to = call.to, .uses_tls = call.uses_tls, .target = call.challenge->target, .timeout_ms = call.timeout_ms};
  const HttpResponse answer = LOCKSTEP_TRY(exchange_on(*socket, first, /*is_last=*/false));
  LOCKSTEP_TRY(call.challenge->check(answer, channel_binding(*socket, ConnectionEnd::client)));
  return exchange_on(*socket, call, /*is_last=*/true);
}

Result<std::string> download_https(const std::string& url, const std::stop_token& stop) try {
  const auto reject = [](std::string why) { return fail(ErrorCode::incomplete, std::move(why)); };
  const std::optional<HttpsUrl> parts = parse_https_url(url);
  if (!parts) return reject("the URL is invalid");

  const auto context = client::TlsContext::create({.tls = true});
  if (!context) return reject(context.error());
  SSL_CTX_set_min_proto_version(context->openssl.get(), TLS1_2_VERSION);

  const client::Deadline deadline = SteadyClock::now() + std::chrono::seconds(10);
  auto socket = connect_unless_stopped(parts->endpoint, deadline, stop);
  if (!socket) return std::unexpected(socket.error());
  const std::stop_callback cancel(stop, [descriptor = socket->descriptor()] { ::shutdown(descriptor, SHUT_RDWR); });
  socket->start_tls(*context, parts->endpoint.host);

  HttpStream<false> stream(*socket, deadline);
  stream.limit_body(1U << 20U);
  HttpOutcome exchanged =
      stream.write(fmt::format("GET {} HTTP/1.1\r\nHost: {}\r\nUser-Agent: lockstep\r\nAccept: */*\r\nAccept-Encoding: "
                               "identity\r\nConnection: close\r\n\r\n",
                               parts->target, parts->authority));
  if (exchanged) exchanged = stream.read();

  if (stop.stop_requested()) return reject("the node is stopping");
  if (exchanged && stream.message().result_int() == 200) return std::move(stream.message().body());
  if (exchanged)
    return reject(fmt::format("HTTP status {}; check the URL, which must not redirect", stream.message().result_int()));
  if (socket->has_untrusted_peer())
    return reject(
        "cannot verify the server's certificate; check the host name, and install ca-certificates or set "
        "SSL_CERT_FILE");
  if (exchanged.error().status == 413) return reject("the response is larger than 1 MiB");
  if (exchanged.error().status != 0 || SteadyClock::now() >= deadline) return reject(exchanged.error().reason);
  return reject("the connection ended early; check that the server supports TLS 1.2 or later");
} catch (const std::bad_alloc&) {
  return fail(ErrorCode::io, "out of memory");
}

std::string url_encode(std::string_view text, std::string_view kept) {
  std::string encoded;
  for (const char c : text) {
    const bool is_plain =
        (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || kept.contains(c);
    encoded += is_plain ? std::string(1, c) : fmt::format("%{:02X}", static_cast<unsigned char>(c));
  }
  return encoded;
}

}  // namespace lockstep
