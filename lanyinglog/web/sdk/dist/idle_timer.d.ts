export declare class IdleTimer {
    private readonly _close;
    private _timer;
    private _idleSince;
    private _lastIdleS;
    private _keptS;
    constructor(_close: () => void);
    _noteIdle(): void;
    _noteUse(): void;
}
