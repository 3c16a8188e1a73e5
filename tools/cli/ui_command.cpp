// SPDX-License-Identifier: Apache-2.0

#include <fmt/format.h>

#include <memory>
#include <nlohmann/json.hpp>

#include "runtime/io/sockets.hpp"
#include "server/admin/admin_access.hpp"
#include "server/admin/admin_client.hpp"
#include "server/host/signals.hpp"
#include "tools/cli/commands.hpp"
#include "tools/cli/history_flags.hpp"
#include "tools/cli/member_discovery.hpp"
#include "tools/cli/output.hpp"
#include "tools/console/console.hpp"

namespace lockstep {
namespace {

struct UiCommand {
  bool has_actor_code = false;
  std::vector<std::string> directories = {};
  std::string listen = "127.0.0.1:0";
  std::string releases = {};
  std::string admin = {};
  bool json = false;

  Result<void> print_url(const std::string& url) const {
    json ? print_json_line({{"schema", "lockstep.ui/1"}, {"url", url}}) : fmt::print("{}\n", url);
    return flush_stdout();
  }

  Result<void> serve_directories() {
    if (!has_actor_code)
      return fail(ErrorCode::usage, "'ui DIR' needs actor code; run it with your application's executable");
    if (directories.size() > 2) return fail(ErrorCode::usage, "'ui' takes at most two directories");
    LOCKSTEP_TRY(console::require_assets());
    LOCKSTEP_TRY(require_distinct_sources(directories));
    for (std::string& directory : directories)
      directory = LOCKSTEP_TRY(HistoryFlags().open(directory, {"start", "end"}, nullptr))->directory().path();
    const auto at = LOCKSTEP_TRY(parse_endpoint(listen));
    if (!is_loopback(at))
      return fail(ErrorCode::usage,
                  fmt::format("cannot listen on {} without TLS; use 127.0.0.1:PORT with ssh -L", listen));
    auto listener = LOCKSTEP_TRY(io::open_listener({.host = at.host, .port = at.port, .shared = false}));
    const std::string token = LOCKSTEP_TRY(random_secret());

    const StopSignals signals;
    console::Console offline(
        {.data = directories[0], .replicas = directories, .is_offline = true, .releases = releases});
    const auto answer = [&](const HttpRequest& request) {
      if (const auto rejection = reject_web_page(request, true)) return *rejection;
      if (!is_console_file(request.path) && !presents_token(request.authorization, token))
        return HttpResponse{401, "send the header 'Authorization: Bearer TOKEN' with the token that `ui` printed\n"};
      return offline.answer(request, "");
    };
    const auto server = LOCKSTEP_TRY(HttpServer::start(std::move(listener.socket), answer));
    LOCKSTEP_TRY(print_url(console_url(listener.bound, token)));
    fmt::print(stderr, "Open this address in a browser. Press Ctrl-C to stop.\n");
    while (!signals.wait(1000)) continue;
    return {};
  }

  Result<void> run() {
    if (!directories.empty() && !admin.empty())
      return fail(ErrorCode::usage, "specify either a data directory, or --admin with the address of a running node");
    if (!directories.empty()) return serve_directories();
    const auto given = admin.empty() ? std::vector<std::string>() : std::vector{admin};
    const AdminAddress at = LOCKSTEP_TRY(given_or_default_admins(given)).front();
    return print_url(LOCKSTEP_TRY(find_console_url(at, default_timeout_ms(2000))));
  }
};

}  // namespace

void add_ui(cli::Command parent, const Application* application) {
  auto own = std::make_shared<UiCommand>(application != nullptr);
  cli::Command command = parent.add("ui", "Serve the web console for a data directory, or print a node's URL",
                                    [own] { return conclude(own->run()); });
  command.list("DIR,--data", &own->directories,
               "Data directory, backup or divergence bundle; add a second one to compare them");
  command.text("--listen", &own->listen, "Loopback HOST:PORT to serve DIR on; port 0 picks a free port").show_default();
  command.text("--releases", &own->releases,
               "Directory with executables NAME-N, in place of those that the history knows");
  command.text("--admin", &own->admin,
               "Admin address of a running node; prints its web console's URL, including the access token");
  add_admin_options(command);
  command.json_flag(&own->json);
}

}  // namespace lockstep
