-- WRK_SCRIPT=harness/wrk.lua wrk -s renew.lua URL -- IDS
--
-- Renews the sessions whose IDs are in the file IDS, one per line, in turn. WRK_SCRIPT prints the summary.

dofile(os.getenv("WRK_SCRIPT"))

function init(args)
   local requests, count = {}, 0
   for id in io.lines(args[1]) do
      table.insert(requests, wrk.format("PUT", "/v1/session/renew/" .. id))
   end
   request = function()
      count = count % #requests + 1
      return requests[count]
   end
end
