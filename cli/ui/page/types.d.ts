// The server's responses. The Go types of the same names document their fields.

export interface Question { from: string; to: string; verdict: string }

export interface FlowRecord {
  time: string; end: string; verdict: string; client: string; server: string; service?: string; port: string; reason?: string;
  audit?: string; auditReason?: string; subject?: string; count?: number; question: Question;
}

export interface Connection {
  id: string; from: string; to: string; firstSeen: string; isShown: boolean; record: FlowRecord; denial?: FlowRecord; audit?: FlowRecord;
}

export interface Outage { node?: string; since: string; cause: string }

export interface Sources {
  apiServerOutage?: Outage; silentNodes?: Outage[]; isLoading?: boolean; pendingNodes?: string[];
  completeSince?: string; denialsSince?: string; limitations?: string[];
}

export interface HistoryGap { from?: string; until?: string; namespace?: string; node?: string; cause: string }

export interface History { unavailable?: string; since: string; until: string; precisionSeconds: number; gaps?: HistoryGap[] }

/** An empty namespace and a range of 0 select everything. selectedAt is when the user last changed the scope. */
export interface Scope { namespace: string; rangeSeconds: number; selectedAt: number; unfolded?: boolean }

export interface View {
  connections: Connection[]; connectionsCut?: string; lost: number; sources: Sources;
  history: History | null; historyError?: string; isFilterPending?: boolean; filterNotes?: string[]; policyFilterNotes?: string[];
  /** The page adds the scope for which it has requested the view, and a text that also identifies the filter. */
  scope: Scope; selection: string;
}

export interface Pod { namespace: string; name: string; workload?: string; historyWorkload?: string }

export interface Inventory { pods: Pod[]; noLiveFlows?: string }
